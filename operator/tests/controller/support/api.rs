//! An API server in memory: objects with resource versions, compare-and-swap, the status subresource, merge patches and
//! watches. It enforces the RBAC rules of the chart. Server-side apply is approximated by a merge. A Service gets a
//! cluster IP, and a StatefulSet has the revision of its newest template at once.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use kube::client::{Body, ClientBuilder};
use mainstay_operator::context::limit_requests;
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio_stream::StreamExt;

use super::rbac;

type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Value>,
    version: u64,
    /// Every change with its version. A watch starts with the changes after the list that it follows.
    history: Vec<(u64, String, Value)>,
    writes: Vec<(String, String)>,
    /// Futures that run before a request is answered, by the request's method and path.
    meanwhile: Vec<(Method, String, BoxFuture<'static, ()>)>,
    /// Controllers do not observe changes of StatefulSets.
    controllers_paused: bool,
    /// Time until a write is answered.
    write_delay: Duration,
    eviction_refusal: Option<EvictionRefusal>,
    /// The storage class does not allow larger volumes.
    volumes_fixed: bool,
}

/// Why no pod is evicted: the code and the message of the API server.
pub type EvictionRefusal = (StatusCode, &'static str);

pub const BUDGET_SPENT: EvictionRefusal =
    (StatusCode::TOO_MANY_REQUESTS, "Cannot evict pod as it would violate the pod's disruption budget.");
pub const SEVERAL_BUDGETS: EvictionRefusal = (
    StatusCode::INTERNAL_SERVER_ERROR,
    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
);

/// The fake API server.
#[derive(Clone)]
pub struct FakeApi {
    store: Arc<Mutex<Store>>,
    changes: broadcast::Sender<(String, Value)>,
}

impl FakeApi {
    pub fn new() -> Self {
        Self { store: Arc::default(), changes: broadcast::channel(1024).0 }
    }

    pub fn client(&self) -> kube::Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = body.collect().await.map_err(std::io::Error::other)?.to_bytes();
                if let Some(meanwhile) = api.take_meanwhile(&parts.method, parts.uri.path()) {
                    meanwhile.await;
                }
                let answer = api.answer(&parts.method, &parts.uri, &parts.headers, &body);
                if parts.method != Method::GET {
                    let write_delay = api.store.lock().expect("lock").write_delay;
                    tokio::time::sleep(write_delay).await;
                }
                Ok::<_, std::io::Error>(answer)
            }
        });
        limit_requests(ClientBuilder::new(service, "default"), Duration::from_secs(3))
    }

    /// The object at a path such as `/api/v1/namespaces/default/pods/a`.
    pub fn get(&self, path: &str) -> Option<Value> {
        self.store.lock().expect("lock").objects.get(path).cloned()
    }

    /// Every object with its path.
    pub fn objects(&self) -> Vec<(String, Value)> {
        self.store.lock().expect("lock").objects.clone().into_iter().collect()
    }

    /// Writes an object as another client.
    pub fn put(&self, path: &str, object: Value) {
        let mut store = self.store.lock().expect("lock");
        self.write(&mut store, path, object);
    }

    pub fn remove(&self, path: &str) {
        let mut store = self.store.lock().expect("lock");
        if let Some(mut object) = store.objects.remove(path) {
            store.version += 1;
            object["metadata"]["resourceVersion"] = json!(store.version.to_string());
            self.announce(&mut store, path, &json!({ "type": "DELETED", "object": object }));
        }
    }

    fn announce(&self, store: &mut Store, path: &str, event: &Value) {
        store.history.push((store.version, path.to_owned(), event.clone()));
        let _ = self.changes.send((path.to_owned(), event.clone()));
    }

    /// Runs `this` after the next such request has arrived and before it is answered.
    pub fn meanwhile(&self, method: Method, path: &str, this: impl Future<Output = ()> + Send + 'static) {
        let this = (method, path.to_owned(), Box::pin(this) as BoxFuture<'static, ()>);
        self.store.lock().expect("lock").meanwhile.push(this);
    }

    fn take_meanwhile(&self, method: &Method, path: &str) -> Option<BoxFuture<'static, ()>> {
        let path = path.strip_suffix("/status").unwrap_or(path);
        let all = &mut self.store.lock().expect("lock").meanwhile;
        let next = all.iter().position(|(when, of, _)| when == method && of == path)?;
        Some(all.remove(next).2)
    }

    /// From now on, writes are answered after this time.
    pub fn delay_writes(&self, write_delay: Duration) {
        self.store.lock().expect("lock").write_delay = write_delay;
    }

    /// From now on, evictions are refused, or not any more.
    pub fn refuse_evictions(&self, refusal: Option<EvictionRefusal>) {
        self.store.lock().expect("lock").eviction_refusal = refusal;
    }

    /// From now on, the storage class allows larger volumes, or not.
    pub fn fix_volumes(&self, fixed: bool) {
        self.store.lock().expect("lock").volumes_fixed = fixed;
    }

    /// From now on, controllers do not observe changes of StatefulSets.
    pub fn pause_controllers(&self) {
        self.store.lock().expect("lock").controllers_paused = true;
    }

    /// Controllers observe all changes of StatefulSets again.
    pub fn resume_controllers(&self) {
        let mut store = self.store.lock().expect("lock");
        store.controllers_paused = false;
        for (path, set) in store.objects.clone() {
            if path.contains("/statefulsets/") {
                store.objects.insert(path, observed_by_controller(set, None));
            }
        }
    }

    /// Method and path of every write since the last call.
    pub fn take_writes(&self) -> Vec<(String, String)> {
        std::mem::take(&mut self.store.lock().expect("lock").writes)
    }

    fn write(&self, store: &mut Store, path: &str, mut object: Value) -> Value {
        let before = store.objects.get(path).cloned();
        let unversioned = |value: &Value| {
            let mut value = value.clone();
            value["metadata"]["resourceVersion"] = Value::Null;
            value
        };
        if let Some(before) = before.as_ref().filter(|before| unversioned(before) == unversioned(&object)) {
            return before.clone();
        }
        store.version += 1;
        object["metadata"]["resourceVersion"] = json!(store.version.to_string());
        if object["metadata"]["uid"].is_null() {
            object["metadata"]["uid"] = json!(format!("uid-{}", store.version));
        }
        // The older kinds have none.
        if !path.starts_with("/api/v1/") {
            let generation =
                before.as_ref().map_or(0, |before| before["metadata"]["generation"].as_i64().unwrap_or(1));
            let changed = before.as_ref().is_none_or(|before| before["spec"] != object["spec"]);
            object["metadata"]["generation"] = json!(generation + i64::from(changed));
        }
        if path.contains("/services/") {
            assign_cluster_ip(&mut object["spec"], store.version);
        }
        if path.contains("/statefulsets/") && !store.controllers_paused {
            object = observed_by_controller(object, before.as_ref());
        }
        store.objects.insert(path.to_owned(), object.clone());
        let kind = if before.is_some() { "MODIFIED" } else { "ADDED" };
        self.announce(store, path, &json!({ "type": kind, "object": object }));
        object
    }

    fn answer(&self, method: &Method, uri: &http::Uri, headers: &http::HeaderMap, body: &[u8]) -> Answer {
        let path = uri.path().trim_end_matches('?');
        let query = uri.query().unwrap_or_default();
        if !rbac::allow(method, path, query, is_collection(path)) {
            return refuse(StatusCode::FORBIDDEN, "Forbidden");
        }
        let mut store = self.store.lock().expect("lock");
        let (path, status) = match path.strip_suffix("/status") {
            Some(path) => (path, true),
            None => (path, false),
        };
        if *method != Method::GET {
            store.writes.push((method.to_string(), path.to_owned()));
        }
        let given: Value = serde_json::from_slice(body).unwrap_or(Value::Null);
        let found = store.objects.get(path).cloned();
        match *method {
            Method::GET if query.contains("watch=") => self.watch(&store, path, query),
            Method::GET if is_collection(path) => list(&store, path, query),
            Method::GET => match found {
                Some(object) => ok(&object),
                None => refuse(StatusCode::NOT_FOUND, "NotFound"),
            },
            Method::POST if path.ends_with("/eviction") => {
                let pod = path.trim_end_matches("/eviction");
                let uid = store.objects.get(pod).map(|pod| pod["metadata"]["uid"].clone());
                if uid.is_none() {
                    return refuse(StatusCode::NOT_FOUND, "NotFound");
                }
                if let Some((code, message)) = store.eviction_refusal {
                    return refuse(code, message);
                }
                if uid.as_ref() != Some(&given["deleteOptions"]["preconditions"]["uid"]) {
                    return refuse(StatusCode::CONFLICT, "Conflict");
                }
                drop(store);
                self.remove(pod);
                respond(
                    StatusCode::CREATED,
                    &json!({ "kind": "Status", "apiVersion": "v1", "status": "Success" }),
                )
            }
            Method::POST => {
                let name = given["metadata"]["name"].as_str().unwrap_or("unnamed");
                let path = format!("{path}/{name}");
                if store.objects.contains_key(&path) {
                    return refuse(StatusCode::CONFLICT, "AlreadyExists");
                }
                ok(&self.write(&mut store, &path, given))
            }
            Method::PUT => {
                let Some(found) = found else { return refuse(StatusCode::NOT_FOUND, "NotFound") };
                if given["metadata"]["resourceVersion"] != found["metadata"]["resourceVersion"] {
                    return refuse(StatusCode::CONFLICT, "Conflict");
                }
                let mut wanted = if status { found } else { given.clone() };
                if status {
                    wanted["status"] = given["status"].clone();
                }
                ok(&self.write(&mut store, path, wanted))
            }
            Method::PATCH if store.volumes_fixed && path.contains("/persistentvolumeclaims/") => {
                refuse(StatusCode::FORBIDDEN, "the storageclass must support resize")
            }
            Method::PATCH => {
                let apply = headers
                    .get("content-type")
                    .is_some_and(|kind| kind.as_bytes().starts_with(b"application/apply"));
                let mut wanted = match (found, apply) {
                    (Some(found), _) => found,
                    (None, true) => json!({}),
                    (None, false) => return refuse(StatusCode::NOT_FOUND, "NotFound"),
                };
                for precondition in ["uid", "resourceVersion"] {
                    let expected = &given["metadata"][precondition];
                    if !expected.is_null() && *expected != wanted["metadata"][precondition] {
                        return refuse(StatusCode::CONFLICT, "Conflict");
                    }
                }
                merge(&mut wanted, &given);
                ok(&self.write(&mut store, path, wanted))
            }
            Method::DELETE => {
                drop(store);
                self.remove(path);
                ok(&json!({ "kind": "Status", "apiVersion": "v1", "status": "Success" }))
            }
            _ => refuse(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
        }
    }

    fn watch(&self, store: &Store, collection: &str, query: &str) -> Answer {
        let collection = collection.to_owned();
        let version = query.split('&').find_map(|part| part.strip_prefix("resourceVersion="));
        let listed: u64 = version.and_then(|version| version.parse().ok()).unwrap_or(store.version);
        let missed = store.history.iter().filter(|(version, ..)| *version > listed);
        let missed: Vec<_> = missed.map(|(_, path, event)| (path.clone(), event.clone())).collect();
        let changes = tokio_stream::wrappers::BroadcastStream::new(self.changes.subscribe());
        let changes = tokio_stream::iter(missed).chain(changes.filter_map(Result::ok));
        let frames = changes.filter_map(move |(path, event)| {
            let fits = within(&path, &collection);
            fits.then(|| Ok(Frame::data(Bytes::from(format!("{event}\n")))))
        });
        Response::new(UnsyncBoxBody::new(StreamBody::new(frames)))
    }
}

/// Gives a Service an address, unless it has one or is headless.
fn assign_cluster_ip(spec: &mut Value, version: u64) {
    if spec["clusterIP"].is_null() {
        let ip = format!("10.96.{}.{}", version / 256, version % 256);
        spec["clusterIPs"] = json!([ip]);
        spec["clusterIP"] = json!(ip);
    }
}

/// The StatefulSet with the status that its controller writes. It keeps the revision of the same template.
fn observed_by_controller(mut set: Value, before: Option<&Value>) -> Value {
    let generation = set["metadata"]["generation"].clone();
    let same = before.filter(|before| {
        let was_observed = before["status"]["observedGeneration"] == before["metadata"]["generation"];
        was_observed && before["spec"]["template"] == set["spec"]["template"]
    });
    let revision = same.map(|before| before["status"]["updateRevision"].clone());
    let revision = revision.unwrap_or_else(|| json!(format!("revision-{generation}")));
    set["status"] = json!({ "observedGeneration": generation, "updateRevision": revision });
    set
}

/// Whether the object at `path` is listed under `collection`, which may span all namespaces.
fn within(path: &str, collection: &str) -> bool {
    let (prefix, plural) = collection.rsplit_once('/').unwrap_or_default();
    path.starts_with(prefix) && path.rsplit('/').nth(1) == Some(plural)
}

fn is_collection(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|last| {
        [
            "pods",
            "brokerclusters",
            "brokergroups",
            "persistentvolumeclaims",
            "configmaps",
            "consumergroups",
            "endpoints",
            "topics",
            "users",
            "controllerrevisions",
            "endpointslices",
            "events",
            "networkpolicies",
            "poddisruptionbudgets",
            "services",
            "statefulsets",
        ]
        .contains(&last)
    })
}

fn list(store: &Store, collection: &str, query: &str) -> Answer {
    let selector = query.split('&').find_map(|part| part.strip_prefix("labelSelector=")).unwrap_or_default();
    let selector = selector.replace("%3D", "=").replace("%2F", "/");
    let labelled = |object: &Value| {
        let mut wanted = selector.split("%2C").filter_map(|label| label.split_once('='));
        wanted.all(|(key, value)| object["metadata"]["labels"][key] == value)
    };
    let fields = query.split('&').find_map(|part| part.strip_prefix("fieldSelector=")).unwrap_or_default();
    let fields = fields.replace("%3D", "=").replace("%2C", ",");
    let fits = |object: &Value| {
        let mut fields = fields.split(',').filter_map(|field| field.split_once('='));
        let field = |name: &str| object.pointer(&format!("/{}", name.replace('.', "/")));
        labelled(object) && fields.all(|(name, value)| field(name).is_some_and(|found| found == value))
    };
    let items: Vec<&Value> = store
        .objects
        .iter()
        .filter(|(path, object)| within(path, collection) && fits(object))
        .map(|(_, o)| o)
        .collect();
    ok(&json!({
        "kind": "List", "apiVersion": "v1",
        "metadata": { "resourceVersion": store.version.to_string() }, "items": items,
    }))
}

fn merge(into: &mut Value, from: &Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                if value.is_null() {
                    into.remove(key);
                } else {
                    merge(into.entry(key.clone()).or_insert(Value::Null), value);
                }
            }
        }
        (into, from) => *into = from.clone(),
    }
}

fn ok(object: &Value) -> Answer {
    respond(StatusCode::OK, object)
}

fn refuse(code: StatusCode, reason: &str) -> Answer {
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure", "message": reason, "reason": reason,
        "code": code.as_u16(),
    });
    respond(code, &status)
}

fn respond(code: StatusCode, object: &Value) -> Answer {
    let body = http_body_util::Full::new(Bytes::from(object.to_string()));
    let mut response = Response::new(UnsyncBoxBody::new(body));
    *response.status_mut() = code;
    response
}
