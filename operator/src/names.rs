//! Names, labels and ports of the objects that the operator creates.

use std::collections::BTreeMap;

use mainstay_crds::cluster::MAX_REPLICAS;

pub const CLUSTER_LABEL: &str = "mainstay.dev/cluster";
pub const GROUP_LABEL: &str = "mainstay.dev/group";
/// `leader` or `follower`, for information only. The operator sets it.
pub const ROLE_LABEL: &str = "mainstay.dev/role";
/// The group's Service selects pods by this label. Pods start with `true`; the operator sets `false` on followers.
pub const ROUTABLE_LABEL: &str = "mainstay.dev/routable";
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// Field manager for server-side apply. It must never change, because the old manager would keep its fields.
pub const FIELD_MANAGER: &str = "mainstay-operator";
/// Hash of the brokers' configuration. The pod template has it, so that a change of the configuration changes the
/// template. The StatefulSet has it, too.
pub const CONFIG_ANNOTATION: &str = "mainstay.dev/config-hash";

/// The keys of `spec.pod.annotations`, on the StatefulSet. They tell its annotations from those that others have added.
pub const POD_ANNOTATIONS_ANNOTATION: &str = "mainstay.dev/pod-annotations";

/// The broker's image as the operator has named it, on pods and their template. A webhook may rename the container's
/// image, for a registry mirror.
pub const IMAGE_ANNOTATION: &str = "mainstay.dev/image";
/// The default for a broker's memory when the cluster was created, on `BrokerGroup`s and volume claims.
pub const DEFAULT_MEMORY_ANNOTATION: &str = "mainstay.dev/default-memory";

/// The number of broker groups that the cluster was created with, on `BrokerGroup`s and volume claims.
pub const INITIAL_GROUPS_ANNOTATION: &str = "mainstay.dev/initial-groups";

/// The storage class that the spec named when a claim template was written, on that template and its claims.
pub const STORAGE_CLASS_ANNOTATION: &str = "mainstay.dev/storage-class";
/// How far a group has come in leaving its cluster, on its `BrokerGroup`.
pub const DEPARTURE_ANNOTATION: &str = "mainstay.dev/departure";
/// The credentials that a pod mounts for the internal port. Absent for a token alone.
pub const CREDENTIALS_LABEL: &str = "mainstay.dev/credentials";
/// Revision of the certificate files that the operator has last written, on their Secret and on pods.
pub const CERTIFICATE_ANNOTATION: &str = "mainstay.dev/certificate-revision";
/// On the pods of fenced brokers.
pub const FENCED_ANNOTATION: &str = "mainstay.dev/fenced";

pub const CLIENT_PORT: u16 = 8081;
/// The ports of the lanes, which only the brokers' Services have.
pub const LANE_PORTS: [u16; 3] = [8101, 8102, 8103];
/// The port for clients of the classic remoting protocol.
pub const CLASSIC_PORT: u16 = 9876;
/// Some classic clients subtract this from the port in a route. RocketMQ calls that the VIP channel.
pub const VIP_DISTANCE: u16 = 2;
pub const VIP_PORT: u16 = CLASSIC_PORT - VIP_DISTANCE;
/// The port for clients outside of Kubernetes, of both protocols.
pub const EXTERNAL_PORT: u16 = 8091;
pub const INTERNAL_PORT: u16 = 8082;
pub const HTTP_PORT: u16 = 8080;

/// Key of the internal secret that holds the token.
pub const TOKEN_KEY: &str = "token";
/// Name of the container that runs the broker. A pod may have others, which somebody else has injected.
pub const CONTAINER: &str = "broker";
/// Name of the volume that holds a broker's data.
pub const DATA_VOLUME: &str = "data";

pub fn group(cluster: &str, group: u32) -> String {
    format!("{cluster}-{group}")
}

pub fn pod(cluster: &str, group: u32, ordinal: u32) -> String {
    format!("{cluster}-{group}-{ordinal}")
}

/// The volume claim that the StatefulSet controller creates for a pod.
pub fn claim(pod: &str) -> String {
    format!("{DATA_VOLUME}-{pod}")
}

/// Whether this is the name of a pod of the group, or of its volume claim.
pub fn is_pod_or_claim(cluster: &str, group: u32, name: &str) -> bool {
    (0..MAX_REPLICAS.unsigned_abs())
        .map(|ordinal| pod(cluster, group, ordinal))
        .any(|pod| name == pod || name == claim(&pod))
}

pub fn peers(cluster: &str) -> String {
    format!("{cluster}-peers")
}

/// The Service of one broker. Its cluster IP is the broker's address for clients.
pub fn broker(cluster: &str, group: u32, ordinal: u32) -> String {
    format!("{cluster}-{group}-broker-{ordinal}")
}

/// The headless Service that routes name. It leads to the cluster IPs of all brokers of the group.
pub fn brokers(cluster: &str, group: u32) -> String {
    format!("{cluster}-{group}-brokers")
}

/// The Service that the routes of classic clients name.
pub fn classic(cluster: &str, group: impl std::fmt::Display) -> String {
    format!("{cluster}-{group}-classic")
}

/// The Service for clients outside of Kubernetes.
pub fn external(cluster: &str, group: u32) -> String {
    format!("{cluster}-{group}-external")
}

pub fn network_policy(cluster: &str) -> String {
    format!("{cluster}-broker-ports")
}

/// The ConfigMap that names the fenced brokers.
pub fn fenced(cluster: &str) -> String {
    format!("{cluster}-fenced")
}

/// The number of the broker group of this pod, if that is a name for a pod of the cluster.
pub fn group_of_pod(cluster: &str, pod: &str) -> Option<u32> {
    let group = pod.strip_prefix(cluster)?.strip_prefix('-')?.split_once('-')?.0.parse().ok()?;
    is_pod_or_claim(cluster, group, pod).then_some(group)
}

pub fn secret(cluster: &str) -> String {
    format!("{cluster}-internal")
}

/// Secret with the certificate files that brokers mount. Only the operator writes it.
pub fn mounted_certificate(cluster: &str) -> String {
    format!("{cluster}-internal-tls")
}

/// Secret with the certificate that brokers should have, if the operator issues it.
pub fn issued_certificate(cluster: &str) -> String {
    format!("{cluster}-internal-issued")
}

/// The DNS name in the certificate of the internal port.
pub fn certificate_name(cluster: &str, namespace: &str) -> String {
    format!("{}.{namespace}.svc", peers(cluster))
}

/// Secret with the administrator's credentials, if the operator generates it.
pub fn administrator(cluster: &str) -> String {
    format!("{cluster}-admin")
}

/// ConfigMap of a group whose content has this hash.
pub fn config(cluster: &str, group: u32, digest: &str) -> String {
    format!("{cluster}-{group}-config-{digest}")
}

/// Whether this is the name of a ConfigMap of the group. Older operators used a name without a hash.
pub fn is_config(cluster: &str, group: u32, name: &str) -> bool {
    let hash = name.strip_prefix(&format!("{cluster}-{group}-config"));
    hash.is_some_and(|hash| hash.is_empty() || hash.starts_with('-'))
}

/// Labels of all objects of a cluster.
pub fn cluster_labels(cluster: &str) -> BTreeMap<String, String> {
    [
        ("app.kubernetes.io/name", "mainstay"),
        ("app.kubernetes.io/instance", cluster),
        ("app.kubernetes.io/component", "broker"),
        (MANAGED_BY_LABEL, FIELD_MANAGER),
        (CLUSTER_LABEL, cluster),
    ]
    .into_iter()
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .collect()
}

/// Labels of all objects of a group.
pub fn group_labels(cluster: &str, group: u32) -> BTreeMap<String, String> {
    let mut labels = cluster_labels(cluster);
    labels.insert(GROUP_LABEL.to_owned(), group.to_string());
    labels
}

/// Label selector for the objects of a cluster.
pub fn cluster_selector(cluster: &str) -> String {
    format!("{CLUSTER_LABEL}={cluster}")
}

/// Label selector for the objects of a group.
pub fn group_selector(cluster: &str, group: u32) -> String {
    format!("{},{GROUP_LABEL}={group}", cluster_selector(cluster))
}
