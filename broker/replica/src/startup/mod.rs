//! Opens the data directory of a replica. An identity is created with the directory: a node id, and the cluster and group.

mod bootstrap;
mod data_loss;
mod disk;
mod joining;

use std::sync::Arc;

use mainstay_record::{GroupId, NodeId};
use mainstay_storage::{DataFolder, FileSystem, StateFile};

use self::disk::Disk;
pub use self::disk::StartError;
pub use self::joining::JoiningReplica;
use crate::host::Host;
use crate::input::Inputs;
use crate::publish::{ReadHandle, ViewPublisher};
use crate::replica::ReplicaIdentity;
use crate::settings::Settings;

/// The file with the identity, and its layout.
const FILE: &str = "node";
const FORMAT: u8 = 1;
const FIXED_LEN: usize = 1 + 8 + 4;

/// Opens the data directory of a replica, or creates its files in a new one. `host` gets the replica's node id. Blocks on
/// the disk.
///
/// # Errors
/// When a file in the directory cannot be used, or belongs to another replica.
pub fn open(
    settings: Settings,
    fs: &Arc<dyn FileSystem>,
    inputs: &Inputs,
    host: impl FnOnce(NodeId) -> Host,
) -> Result<(JoiningReplica, ReadHandle), StartError> {
    let folder = DataFolder::open(&**fs, &settings.data)?;
    let node = identify(fs, &folder, &settings)?;
    let identity = ReplicaIdentity { group: settings.group, groups: settings.groups, node };
    let disk = Disk::open(&settings, fs, identity, folder, inputs)?;
    let publisher = ViewPublisher::new(identity, disk.membership.clone(), &disk.loaded.state);
    let handle = publisher.handle(disk.log.clone(), disk.snapshots.store());
    let (host, inputs) = (host(node), inputs.clone());
    Ok((JoiningReplica { settings, identity, host, inputs, disk, publisher }, handle))
}

/// Reads the identity, or creates one for a new directory. Fails if the directory belongs to another cluster or group.
fn identify(fs: &Arc<dyn FileSystem>, folder: &DataFolder, of: &Settings) -> Result<NodeId, StartError> {
    let (cluster, group) = (of.cluster.as_str(), of.group);
    let mut file = StateFile::open(Arc::clone(fs), folder.path().join(FILE))?;
    let problem = |problem: String| StartError::Folder { path: folder.path().to_owned(), problem };
    if let Some(bytes) = file.load()? {
        let (node, stored_group, stored_cluster) =
            decode_identity(&bytes).ok_or_else(|| problem(format!("its file '{FILE}' is malformed")))?;
        if (stored_cluster, stored_group) != (cluster, group) {
            return Err(problem(format!(
                "belongs to cluster '{stored_cluster}' group {stored_group}, not to cluster '{cluster}' group {group}"
            )));
        }
        return Ok(node);
    }
    let log = folder.path().join("log");
    if fs.exists(&log).unwrap_or(true) {
        return Err(problem(format!("holds a log, but its file '{FILE}' is gone")));
    }
    let node = (0..16).find_map(|_| NodeId::new(fs.entropy()));
    let node = node.ok_or_else(|| problem("the system provides no random numbers".to_owned()))?;
    file.store(&encode_identity(node, group, cluster))?;
    Ok(node)
}

pub(crate) fn encode_identity(node: NodeId, group: GroupId, cluster: &str) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.extend_from_slice(&node.get().to_le_bytes());
    bytes.extend_from_slice(&group.0.to_le_bytes());
    bytes.extend_from_slice(cluster.as_bytes());
    bytes
}

pub(crate) fn decode_identity(bytes: &[u8]) -> Option<(NodeId, GroupId, &str)> {
    let (fixed, cluster) = bytes.split_first_chunk::<FIXED_LEN>()?;
    let (format, rest) = fixed.split_first()?;
    let (node, group) = rest.split_first_chunk::<8>()?;
    let node = NodeId::new(u64::from_le_bytes(*node)).filter(|_| *format == FORMAT)?;
    let group = GroupId(u32::from_le_bytes(group.try_into().ok()?));
    Some((node, group, std::str::from_utf8(cluster).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips() {
        let node = NodeId::new(77).unwrap();
        let bytes = encode_identity(node, GroupId(3), "orders");
        assert_eq!(decode_identity(&bytes), Some((node, GroupId(3), "orders")));
        assert_eq!(decode_identity(&bytes[..12]), None);
    }
}
