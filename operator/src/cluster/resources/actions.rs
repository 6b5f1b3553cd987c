//! Reads the actions of administrators from the annotations of a `BrokerCluster`.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_crds::actions::{
    Activity, FENCED_INSTANCES, GroupActions, HIBERNATED, PAUSED, PROMOTE, RESTART_AT, Transfer,
};
use serde_json::json;

use super::{
    FieldError, Identity,
    objects::{Kind, Object},
};
use crate::names;

/// The actions for a whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Actions {
    pub activity: Activity,
    pub fenced: BTreeSet<String>,
    pub transfer: Option<Transfer>,
    pub restart_at: Option<String>,
}

impl Actions {
    /// # Errors
    /// The first annotation with an invalid value.
    pub fn read(cluster: &str, annotations: &BTreeMap<String, String>) -> Result<Self, FieldError> {
        let invalid =
            |key: &str, problem| FieldError::new(format!("metadata.annotations[\"{key}\"]"), problem);
        let is_on = |key| match annotations.get(key) {
            None => Ok(false),
            Some(text) => {
                text.parse().map_err(|_| invalid(key, format!("'{text}' is neither true nor false")))
            }
        };
        let pod = |key, name: &str| match names::group_of_pod(cluster, name) {
            Some(_) => Ok(name.to_owned()),
            None => Err(invalid(key, format!("'{name}' is not a pod such as {}", names::pod(cluster, 0, 1)))),
        };
        let transfer = |text: &String| {
            let parts = text.split_once('@').and_then(|(to, epoch)| Some((to, epoch.parse().ok()?)));
            let (to, epoch) = parts.ok_or_else(|| invalid(PROMOTE, format!("'{text}' is not POD@EPOCH")))?;
            Ok(Transfer { epoch, to: pod(PROMOTE, to)? })
        };
        let fenced = annotations.get(FENCED_INSTANCES).into_iter().flat_map(|pods| pods.split(','));
        let fenced = fenced.map(str::trim).filter(|name| !name.is_empty());
        Ok(Self {
            activity: match (is_on(HIBERNATED)?, is_on(PAUSED)?) {
                (true, _) => Activity::Hibernated,
                (false, true) => Activity::Paused,
                (false, false) => Activity::Running,
            },
            fenced: fenced.map(|name| pod(FENCED_INSTANCES, name)).collect::<Result<_, _>>()?,
            transfer: annotations.get(PROMOTE).map(transfer).transpose()?,
            restart_at: annotations.get(RESTART_AT).cloned(),
        })
    }

    pub fn of_group(&self, cluster: &str, group: u32) -> GroupActions {
        let is_own = |pod: &str| names::group_of_pod(cluster, pod) == Some(group);
        GroupActions {
            activity: self.activity,
            fenced: self.fenced.iter().filter(|pod| is_own(pod)).cloned().collect(),
            transfer: self.transfer.clone().filter(|transfer| is_own(&transfer.to)),
        }
    }

    /// The ConfigMap that brokers mount beside their configuration file. `None` while no broker is fenced.
    pub fn fence(&self, identity: &Identity) -> Option<Object> {
        let lines: String = self.fenced.iter().flat_map(|pod| [pod, "\n"]).collect();
        let (name, labels) = (names::fenced(&identity.name), names::cluster_labels(&identity.name));
        let data = json!({ "data": { "fenced": lines } });
        (!lines.is_empty()).then(|| Object::owned_by(identity, Kind::ConfigMap, name, labels, data))
    }
}
