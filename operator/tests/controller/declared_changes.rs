//! Edits of declared objects, changes that others make in the brokers, and brokers of the previous version.

use mainstay_proto::control::{RateLimits, Topic, TopicPermission, TopicType, User};
use serde_json::{Value, json};

use crate::declared_status::{in_force, object, path};
use crate::support::{
    admin::{FakeAdmin, Version, default_delays, delays},
    api::FakeApi,
    broker::FakeGroup,
    eventually,
};
use crate::world::*;

/// A running operator, and one declared object.
struct Scene {
    api: FakeApi,
    admin: FakeAdmin,
    running: Running,
    kind: &'static str,
    path: String,
    _brokers: FakeGroup,
}

impl Scene {
    async fn start(kind: &'static str, version: Version) -> Self {
        let (api, brokers) = replicas_with_pods(2).await;
        api.put(CLUSTER, cluster(sync_spec()));
        let (admin, running) = (brokers.admin(), Running::start(&api, brokers.port));
        admin.metadata().version = version;
        let path = path(&format!("{}s", kind.to_lowercase()), "x");
        eventually("a ready cluster", || {
            condition(&api.get(CLUSTER)?, "Ready").filter(|ready| ready.0 == "True")
        })
        .await;
        Self { api, admin, running, kind, path, _brokers: brokers }
    }

    /// Replaces the spec, and returns the status once it has this reason.
    async fn declare(&self, mut spec: Value, reason: &str) -> Value {
        let mut declared = self.api.get(&self.path).unwrap_or_else(|| object(self.kind, "x", Value::Null));
        spec["cluster"] = json!("orders");
        declared["spec"] = spec;
        self.api.put(&self.path, declared);
        self.status(reason).await
    }

    async fn status(&self, reason: &str) -> Value {
        let found = || {
            let object = self.api.get(&self.path)?;
            let is_current = object["status"]["observedGeneration"] == object["metadata"]["generation"];
            (is_current && condition(&object, "Ready")?.1 == reason).then(|| object["status"].clone())
        };
        eventually(reason, found).await
    }

    /// Any change of the object makes the operator compare it, which spares the wait for the next round.
    fn compare(&self) {
        let mut object = self.api.get(&self.path).expect("there");
        object["metadata"]["annotations"] = json!({ "compare": object["metadata"]["resourceVersion"] });
        self.api.put(&self.path, object);
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_follows_its_spec_and_the_status_shows_what_is_in_force() {
    let scene = Scene::start("Topic", Version::Current).await;
    let topic = || scene.admin.metadata().topic.clone().expect("there");
    scene.declare(json!({ "queues": 4 }), "AsExpected").await;
    let spec = json!({
        "queues": 2, "type": "Mixed", "permission": "ReadOnly",
        "retention": { "time": "7d", "size": "1Gi" }, "quota": { "messagesIn": 5, "bytesOut": "2Ki" },
    });
    let wanted = json!({
        "type": "Mixed", "queues": 2, "retiredQueues": 2, "permission": "ReadOnly", "retentionTime": "168h",
    });
    assert_eq!(scene.declare(spec, "AsExpected").await["inForce"], wanted);
    let quota = RateLimits { messages_in: 5, bytes_out: 2048, ..RateLimits::default() };
    assert_eq!((topic().retention_bytes, topic().quota), (1 << 30, Some(quota)));

    let refused = scene.declare(json!({ "type": "Fifo", "queues": 9 }), "RefusedByBroker").await;
    assert_eq!(refused["inForce"], wanted);
    scene.declare(json!({ "type": "Mixed", "retention": { "time": "0s" } }), "InvalidSpec").await;

    scene.declare(json!({ "type": "Mixed" }), "AsExpected").await;
    let reset = topic();
    assert_eq!((reset.queues, reset.permission()), (8, TopicPermission::ReadWrite));
    assert_eq!((reset.retention_ms, reset.retention_bytes, reset.quota), (0, 0, None));

    scene.admin.metadata().topic = Some(Topic { retention_bytes: 1, ..reset });
    scene.compare();
    eventually("the change of somebody else to be undone", || (topic().retention_bytes == 0).then_some(()))
        .await;
    scene.running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_follows_its_spec_and_stays_paused_unless_the_spec_decides() {
    let scene = Scene::start("ConsumerGroup", Version::Current).await;
    let group = || scene.admin.metadata().group.clone().expect("there");
    scene.declare(json!({ "maxAttempts": 5, "retryDelays": ["1s"] }), "AsExpected").await;
    scene.declare(json!({ "maxAttempts": 5 }), "AsExpected").await;
    assert_eq!(group().retry, default_delays());

    let mut changed = group();
    (changed.paused, changed.retry) = (true, delays(&[5]));
    scene.admin.metadata().group = Some(changed);
    scene.compare();
    eventually("the default delays", || (group().retry == default_delays()).then_some(())).await;
    let spec = json!({ "maxAttempts": 10, "order": "Fifo", "allowBroadcasting": false });
    let status = scene.declare(spec, "AsExpected").await;
    assert_eq!(status["inForce"], json!({ "order": "Fifo", "maxAttempts": 10, "paused": true }));
    assert!(group().rejects_broadcasting);

    for (spec, paused) in
        [(json!({ "paused": false }), false), (json!({ "paused": true }), true), (json!({}), false)]
    {
        assert_eq!(scene.declare(spec, "AsExpected").await["inForce"]["paused"], paused);
    }
    assert_eq!(scene.status("AsExpected").await["pausedBySpec"], Value::Null);
    scene.running.end().await;
}

#[tokio::test(start_paused = true)]
async fn with_older_brokers_an_unchanged_topic_stays_ready_and_a_change_waits() {
    let scene = Scene::start("Topic", Version::Previous).await;
    let stored = Topic { r#type: TopicType::Normal.into(), queues: 4, revision: 7, ..Topic::default() };
    scene.admin.metadata().topic = Some(stored);
    let mut declared = object("Topic", "x", json!({ "cluster": "orders", "queues": 4 }));
    declared["status"] = in_force("7/");
    scene.api.put(&scene.path, declared);
    let compared = || scene.api.get(&scene.path).filter(|topic| topic["status"]["inForce"]["queues"] == 4);
    let status = eventually("the settings in force", compared).await["status"].take();
    assert_eq!(status["conditions"], in_force("7/")["conditions"]);

    let waiting = scene.declare(json!({ "queues": 16 }), "WaitingForUpgrade").await;
    assert_eq!(
        (&waiting["inForce"]["queues"], &waiting["conditions"][1]["type"]),
        (&json!(4), &json!("Reconciling"))
    );
    scene.declare(json!({ "queues": 4 }), "AsExpected").await;

    // The older brokers create the topic, and ignore its retention.
    scene.admin.metadata().topic = None;
    scene.declare(json!({ "retention": { "time": "1h" } }), "WaitingForUpgrade").await;
    scene.admin.metadata().version = Version::Mixed;
    scene.declare(json!({ "retention": { "time": "Forever" } }), "WaitingForUpgrade").await;
    scene.admin.metadata().version = Version::Current;
    scene.compare();
    assert_eq!(scene.status("AsExpected").await["inForce"]["retentionTime"], "Forever");
    scene.running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_quota_that_waits_for_an_upgrade_does_not_hold_up_the_rights() {
    let scene = Scene::start("User", Version::Previous).await;
    let user = || scene.admin.metadata().user.clone().expect("there");
    scene.admin.metadata().user = Some(User::default());
    let spec =
        |grant: &str, quota: Value| json!({ "deletionPolicy": "Retain", "grants": [grant], "quota": quota });
    for (version, grant) in [(Version::Previous, "publish:topic:a"), (Version::Mixed, "publish:topic:b")] {
        scene.admin.metadata().version = version;
        scene.declare(spec(grant, json!({ "topics": 3, "bytesIn": "1Mi" })), "WaitingForUpgrade").await;
        assert_eq!(user().rights.expect("given").grants, [grant]);
    }
    scene.declare(spec("publish:topic:c", json!({})), "AsExpected").await;

    scene.admin.metadata().version = Version::Current;
    scene.declare(spec("publish:topic:c", json!({ "topics": 3, "bytesIn": "1Mi" })), "AsExpected").await;
    let quota = user().quota.expect("set");
    assert_eq!((quota.topics, quota.rates.expect("set").bytes_in), (3, 1 << 20));
    scene.declare(spec("publish:topic:c", json!({})), "AsExpected").await;
    assert_eq!(user().quota, None);
    scene.running.end().await;
}
