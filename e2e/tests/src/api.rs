//! Reads objects from the API server through one `kubectl proxy`.
//!
//! Scenarios poll objects all the time, and each `kubectl get` would take a tenth of a second of CPU time to start.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use anyhow::{Context, Result, bail, ensure};
use mainstay_clusters::Cluster;
use serde_json::Value;

use crate::wait::LIMIT;

/// A running proxy. It is killed when it is dropped.
#[derive(Debug)]
pub(crate) struct Api {
    proxy: Child,
    socket: PathBuf,
}

impl Api {
    /// Starts the proxy, and returns when it listens. Only its own user can connect to `socket`.
    pub(crate) fn start(cluster: &dyn Cluster, socket: PathBuf) -> Result<Self> {
        let mut kubectl = cluster.kubectl_command();
        kubectl.args(["proxy", "--unix-socket"]).arg(&socket).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut api = Self { proxy: kubectl.spawn().context("start kubectl proxy")?, socket };
        let mut greeting = String::new();
        BufReader::new(api.proxy.stdout.as_mut().context("no stdout")?).read_line(&mut greeting)?;
        ensure!(!greeting.is_empty(), "kubectl proxy has ended at once");
        Ok(api)
    }

    /// An object such as `pod/orders-0-0`, or a list such as `pods`. `None` if it does not exist.
    pub(crate) fn get(&self, namespace: &str, what: &str) -> Result<Option<Value>> {
        let path = path(namespace, what)?;
        let response = self.request(&path).with_context(|| format!("GET {path}"))?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        match head.split(' ').nth(1) {
            Some("200") => serde_json::from_str(body).map(Some).with_context(|| format!("parse {path}")),
            Some("404") => Ok(None),
            _ => bail!("GET {path}: {} {body}", head.lines().next().unwrap_or("no response")),
        }
    }

    /// With HTTP/1.0, the body is not chunked and ends with the connection.
    fn request(&self, path: &str) -> std::io::Result<String> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(LIMIT))?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

impl Drop for Api {
    fn drop(&mut self) {
        let _ = self.proxy.kill();
        let _ = self.proxy.wait();
    }
}

/// The path of an object or a list that is named as for `kubectl get`.
fn path(namespace: &str, what: &str) -> Result<String> {
    let (kind, name) = what.split_at(what.find('/').unwrap_or(what.len()));
    let namespaced = |group: &str, plural: &str| format!("/{group}/namespaces/{namespace}/{plural}{name}");
    Ok(match kind {
        "node" => format!("/api/v1/nodes{name}"),
        "pv" => format!("/api/v1/persistentvolumes{name}"),
        "storageclasses" => format!("/apis/storage.k8s.io/v1/storageclasses{name}"),
        "pvc" => namespaced("api/v1", "persistentvolumeclaims"),
        "pdb" => namespaced("apis/policy/v1", "poddisruptionbudgets"),
        "statefulset" => namespaced("apis/apps/v1", "statefulsets"),
        "networkpolicy" => namespaced("apis/networking.k8s.io/v1", "networkpolicies"),
        "endpoints" | "events" | "pods" => namespaced("api/v1", kind),
        "configmap" | "pod" | "secret" | "service" => namespaced("api/v1", &format!("{kind}s")),
        "brokercluster" | "brokergroup" | "consumergroup" | "topic" | "user" => {
            namespaced("apis/mainstay.dev/v1alpha1", &format!("{kind}s"))
        }
        _ => bail!("the API path of {what} is not known"),
    })
}
