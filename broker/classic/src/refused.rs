//! The response to a request that Mainstay does not serve. If that is on purpose, it names Mainstay's own way.

use mainstay_remoting::response;

use crate::exchange::{Failure, reject};

/// The text begins with RocketMQ's own, which some tools look for.
pub(crate) fn unsupported(code: i32) -> Failure {
    let way = own_way(code).map(|way| format!(": {way}")).unwrap_or_default();
    reject(response::REQUEST_CODE_NOT_SUPPORTED, format!(" request type {code} not supported{way}"))
}

/// The comments name the commands of `mqadmin`.
const fn own_way(code: i32) -> Option<&'static str> {
    Some(match code {
        // updateAclConfig, createUser, createAcl and their relatives.
        50..=54 | 3001..=3010 => {
            "Mainstay manages users and their rights with `mainstay user`, or with User resources"
        }
        // updateBrokerConfig, updateNamesrvConfig, updateControllerConfig, setCommitLogReadAheadMode.
        25 | 318 | 1009 | 2004 => {
            "Mainstay takes its configuration from the BrokerCluster, or from the broker's configuration file"
        }
        // getNamesrvConfig, and brokers that register.
        103 | 104 | 319 | 322 | 904 => {
            "Mainstay has no separate name server; every broker is one, and `mainstay cluster status` lists them"
        }
        // wipeWritePerm, addWritePerm.
        205 | 327 => {
            "Mainstay needs no draining before a restart, because a stopping broker hands over its leadership; \
             to retire a broker group, lower spec.groups of the BrokerCluster"
        }
        // cleanExpiredCQ, deleteExpiredCommitLog.
        306 | 329 => {
            "Mainstay deletes expired messages itself, by the retention in the BrokerCluster or in the broker's \
             configuration file"
        }
        // cleanUnusedTopic.
        316 => "Mainstay keeps nothing of a topic after `mainstay topic delete`",
        // haStatus, getSyncStateSet, getBrokerEpoch, getControllerMetaData, getControllerConfig.
        901 | 906 | 907 | 1004..=1007 | 1010 => {
            "Mainstay shows leaders, epochs and replicas with `mainstay cluster status`"
        }
        // electMaster.
        1002 => "Mainstay moves a leader with `kubectl mainstay promote`",
        // addBroker, removeBroker, resetMasterFlushOffset, cleanBrokerMetadata.
        902 | 903 | 908 | 1001 | 1003 | 1011 => {
            "Mainstay changes replicas by spec.replicas of the BrokerCluster, or with `mainstay member`"
        }
        // updateStaticTopic, remappingStaticTopic.
        513 => {
            "Mainstay has no static topics; an ordinary topic keeps its queues when broker groups are added"
        }
        // getColdDataFlowCtrInfo and its relatives.
        2001..=2003 => "Mainstay has no flow control for cold data; its memory budget limits all reads",
        // queryCq.
        321 => "Mainstay shows the messages of a queue with `mainstay message peek`",
        _ => return None,
    })
}
