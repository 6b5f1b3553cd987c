//! Calls the official Rust library for the harness. `../README.md` describes requests and responses.

mod receipt;

use std::any::Any;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::task::{Context, Waker};
use std::time::Duration;

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::error::{ClientError, ErrorKind};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::{AckMessageEntry, MessageBuilder, MessageView};
use rocketmq::model::transaction::{Transaction, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};
use serde_json::{Value, json};

type Objects = BTreeMap<String, Box<dyn Any + Send>>;
type Consumer = (SimpleConsumer, FilterExpression);
/// Commits or rolls back. The library's type for transactions has no public name.
type Decide = Box<dyn FnOnce(bool) -> Pin<Box<dyn Future<Output = Result<(), ClientError>> + Send>> + Send>;

/// Clients, transactions, deliveries and open callbacks, by the names that the harness knows.
fn objects() -> MutexGuard<'static, Objects> {
    static OBJECTS: Mutex<Objects> = Mutex::new(BTreeMap::new());
    OBJECTS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn keep(name: &Value, object: impl Any + Send) {
    objects().insert(name.to_string(), Box::new(object));
}

fn shared<T: 'static>(name: &Value) -> Arc<T> {
    Arc::clone(objects()[&name.to_string()].downcast_ref().expect("the object suits the operation"))
}

fn take(name: &Value) -> Box<dyn Any + Send> {
    objects().remove(&name.to_string()).expect("the harness names only objects that exist")
}

fn new_name() -> Value {
    static NUMBERS: AtomicU64 = AtomicU64::new(0);
    json!(format!("d{}", NUMBERS.fetch_add(1, Ordering::Relaxed)))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn seconds(value: &Value) -> Duration {
    Duration::from_secs(value.as_u64().unwrap_or_default())
}

fn main() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let _entered = runtime.enter();
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        if request["op"] != "answer" {
            // Each call takes its client here, in the order of the requests, so that a `close` cannot overtake it.
            let mut responding = Box::pin(respond(request));
            if responding.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                continue;
            }
            let responding = runtime.spawn(responding);
            // A panic of the library fails the test.
            runtime.spawn(async { responding.await.unwrap_or_else(|_| std::process::exit(1)) });
        } else if let Ok(verdict) = take(&request["callback"]).downcast::<mpsc::Sender<Option<bool>>>() {
            let _ = verdict.send(request["verdict"].as_bool());
        }
    }
    std::process::exit(0)
}

async fn respond(request: Value) {
    let mut response = Box::pin(execute(&request)).await.unwrap_or_else(|error| explain(&request, &error));
    response["id"] = request["id"].clone();
    println!("{response}");
}

fn explain(request: &Value, error: &ClientError) -> Value {
    let code = error.context().iter().find(|(key, _)| *key == "code").map(|(_, code)| code.as_str());
    // When a client cannot start, the library reports only the status of the stream, as text.
    let source =
        error.source().filter(|_| request["op"] == "start").map(ToString::to_string).unwrap_or_default();
    let unauthorized = source.starts_with("status: Unauthenticated, message: \"UNAUTHORIZED: ");
    let code = code.or(unauthorized.then_some("UNAUTHORIZED"));
    let never_left =
        matches!(error.kind(), ErrorKind::Config | ErrorKind::InvalidMessage | ErrorKind::Connect);
    json!({"error": error.to_string(), "code": code, "tries": u8::from(!never_left)})
}

async fn execute(request: &Value) -> Result<Value, ClientError> {
    let client = &request["client"];
    match text(&request["op"]) {
        "hello" => {}
        "start" => start(request).await?,
        // The library never repeats a send, and does not report its offset.
        "send" => return Ok(json!({"message_id": send(&shared(client), request).await?, "tries": 1})),
        op @ ("commit" | "rollback") => {
            let decide = take(&request["send"]).downcast::<Decide>().expect("the send was a half message");
            decide(op == "commit").await?;
        }
        "receive" => {
            let (consumer, filter) = &*shared::<Consumer>(client);
            let (topic, batch) =
                (text(&request["topic"]), request["batch"].as_i64().unwrap_or_default() as i32);
            let messages =
                consumer.receive_with(topic, filter, batch, seconds(&request["invisible"])).await?;
            return Ok(json!({"messages": messages.into_iter().map(deliver).collect::<Value>()}));
        }
        "ack" => {
            shared::<Consumer>(client).0.ack(&*shared::<MessageView>(&request["delivery"])).await?;
            take(&request["delivery"]);
        }
        "close" => close(take(client)).await?,
        op => panic!("the library has no {op}"),
    }
    Ok(json!({}))
}

async fn start(request: &Value) -> Result<(), ClientError> {
    let mut options = ClientOption::default();
    options.set_access_url(text(&request["endpoints"]));
    options.set_long_polling_timeout(seconds(&request["wait"]));
    if let Some(timeout) = request.get("request_timeout") {
        options.set_timeout(seconds(timeout));
    }
    if let Some(key) = request["access_key"].as_str() {
        options.set_access_key(key);
        options.set_secret_key(text(&request["secret_key"]));
    }
    let topics = vec![text(&request["topic"])];
    if let Some(group) = request["group"].as_str() {
        let mut own = SimpleConsumerOption::default();
        own.set_consumer_group(group);
        own.set_topics(topics);
        let mut consumer = SimpleConsumer::new(own, options)?;
        consumer.start().await?;
        let kind = if request["sql"] == true { FilterType::Sql } else { FilterType::Tag };
        keep(&request["id"], Arc::new((consumer, FilterExpression::new(kind, text(&request["filter"])))));
    } else {
        let mut own = ProducerOption::default();
        own.set_topics(topics);
        let mut producer = if request["callbacks"] == true {
            let client = request["id"].clone();
            Producer::new_transaction_producer(own, options, Box::new(move |_, half| check(&client, &half)))?
        } else {
            Producer::new(own, options)?
        };
        producer.start().await?;
        keep(&request["id"], Arc::new(producer));
    }
    Ok(())
}

/// The library cannot close a client that has calls in flight. Such a client is dropped after its last call.
async fn close(client: Box<dyn Any + Send>) -> Result<(), ClientError> {
    if client.is::<Arc<Producer>>() {
        if let Some(producer) = client.downcast().ok().and_then(|own| Arc::<Producer>::into_inner(*own)) {
            producer.shutdown().await?;
        }
    } else if let Some(consumer) = client.downcast().ok().and_then(|own| Arc::<Consumer>::into_inner(*own)) {
        consumer.0.shutdown().await?;
    }
    Ok(())
}

fn check(client: &Value, half: &MessageView) -> TransactionResolution {
    let (name, (sender, verdict)) = (new_name(), mpsc::channel::<Option<bool>>());
    keep(&name, sender);
    let body = String::from_utf8_lossy(half.body());
    println!("{}", json!({"callback": name, "client": client, "message": {"body": body}}));
    match tokio::task::block_in_place(|| verdict.recv()) {
        Ok(Some(true)) => TransactionResolution::COMMIT,
        Ok(Some(false)) => TransactionResolution::ROLLBACK,
        _ => TransactionResolution::UNKNOWN,
    }
}

/// Returns the message id.
async fn send(producer: &Arc<Producer>, request: &Value) -> Result<String, ClientError> {
    let properties = request["properties"].as_object().into_iter().flatten();
    let mut message = MessageBuilder::builder()
        .set_topic(text(&request["topic"]))
        .set_body(text(&request["body"]).into())
        .set_keys(request["key"].as_str().into_iter().collect())
        .set_properties(properties.map(|(name, value)| (name, text(value))).collect());
    if let Some(tag) = request["tag"].as_str() {
        message = message.set_tag(tag);
    }
    if let Some(group) = request["message_group"].as_str() {
        message = message.set_message_group(group);
    }
    if let Some(due) = request["deliver_at"].as_i64() {
        message = message.set_delivery_timestamp(due / 1000);
    }
    if request["transaction"] == false {
        return Ok(producer.send(message.build()?).await?.message_id().to_owned());
    }
    let half = producer.send_transaction_message(message.enable_transaction().build()?).await?;
    let message_id = half.message_id().to_owned();
    let decide: Decide = Box::new(|commit| if commit { half.commit() } else { half.rollback() });
    keep(&request["id"], decide);
    Ok(message_id)
}

/// Keeps a received message and describes it. The library does not check whether a message is corrupted.
fn deliver(message: MessageView) -> Value {
    let place = receipt::place(&message.receipt_handle()).expect("the receipt handle is Mainstay's");
    let described = json!({
        "name": new_name(),
        "body": String::from_utf8_lossy(message.body()),
        "message_id": message.message_id(),
        "queue": place.queue,
        "offset": place.offset,
        "attempt": message.delivery_attempt(),
        "tag": message.tag(),
        "keys": message.keys(),
        "properties": message.properties(),
        "message_group": message.message_group(),
        "deliver_at": message.delivery_timestamp().map(|seconds| seconds * 1000),
    });
    keep(&described["name"], Arc::new(message));
    described
}
