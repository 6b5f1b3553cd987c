//! A disk that fills up is reported early, nothing fails, and the log continues by itself. Also the stored reason why a
//! log stopped.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use mainstay_record::LogIndex;
use mainstay_storage::{
    FileSystem, Log, LogBase, LogError, LogEvent, MemFileSystem, Operation, RealFileSystem, Space, Stopped,
    TailFate, Unsynced,
};

use crate::support;
use crate::support::{Events, LogModel, core_read_all, epoch, open, open_core, options, read_all, segments};

const SEGMENT: u64 = 64 * 1024 + 4096;

#[test]
fn low_space_is_reported_while_small_records_still_fit_into_the_preallocated_segment() {
    let fs = MemFileSystem::new(1);
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    let mut model = LogModel::new();
    log.append(model.write_many(epoch(1), 4, 20_000));
    events.wait_durable(model.last());
    assert_eq!(log.metrics().space, Space::Plenty);
    // One segment is ready or can just be made. With space for a second one, the log has room for everything but new
    // messages; without it, only for records that free space.
    let used = fs.used().max(3 * SEGMENT);
    for (capacity, space) in [(used + SEGMENT, Space::Low), (used + SEGMENT / 8, Space::Scarce)] {
        fs.set_capacity(Some(capacity));
        events.wait_space(space);
        assert_eq!(log.metrics().space, space);
        log.append(model.write_many(epoch(1), 20, 1000));
        events.wait_durable(model.last());
    }
    assert!(log.failure().is_none());
    fs.set_capacity(None);
    events.wait_space(Space::Plenty);
    log.close().unwrap();
    assert!(!events.all().iter().any(|event| matches!(event, LogEvent::Failed(_))));
}

/// Waits until there are four segments and a preallocated one.
fn wait_for_preallocated(fs: &MemFileSystem) {
    support::until("a segment is preallocated", || fs.used() >= 5 * SEGMENT);
}

#[test]
fn a_full_log_continues_after_its_prefix_is_truncated() {
    let fs = MemFileSystem::new(2);
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    let mut model = LogModel::new();
    log.append(model.write_many(epoch(1), 12, 20_000));
    events.wait_durable(model.last());
    let durable = model.last();
    // After the truncation of the first three segments there is room for the next dozen batches.
    wait_for_preallocated(&fs);
    // Room for the base, but not for a segment.
    fs.set_capacity(Some(fs.used() + 2000));
    log.append(model.write_many(epoch(1), 12, 20_000));
    events.wait_space(Space::Exhausted);
    assert_eq!(read_all(&log), model.batches);
    assert!(log.failure().is_none() && events.durable() < model.last());
    log.truncate_prefix(LogIndex(12));
    events.wait_durable(model.last());
    assert!(log.first() > LogIndex(1));
    model.truncate_prefix(log.first().0 - 1);
    assert_eq!(read_all(&log), model.batches);
    fs.set_capacity(None);
    events.wait_space(Space::Plenty);
    log.close().unwrap();
    let (log, recovered, _) = open(&fs.crash_with(Unsynced::Lost), options("/data")).unwrap();
    assert_eq!((recovered.last, recovered.stopped), (model.last(), None));
    assert!(recovered.last > durable);
    assert_eq!(read_all(&log), model.batches);
}

/// A log with several segments and no space for another one, while more batches wait to be written.
fn full(seed: u64) -> (MemFileSystem, Log, Events, LogModel) {
    let fs = MemFileSystem::new(seed);
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    let mut model = LogModel::new();
    log.append(model.write_many(epoch(1), 12, 20_000));
    events.wait_durable(model.last());
    wait_for_preallocated(&fs);
    fs.set_capacity(Some(fs.used() + 8000));
    log.append(model.write_many(epoch(1), 12, 20_000));
    events.wait_space(Space::Exhausted);
    (fs, log, events, model)
}

#[test]
fn batches_that_fit_on_a_full_disk_are_durable_while_the_rest_waits() {
    let (_fs, log, events, model) = full(6);
    let fitting = log.segments().last().unwrap().last;
    assert!(LogIndex(12) < fitting && fitting < model.last().index, "{fitting}");
    events.wait_durable(model.batches[model.count_through(fitting.0) - 1].id());
}

#[test]
fn a_full_log_can_be_reset_although_batches_wait_for_space() {
    let (_fs, log, events, mut model) = full(7);
    log.reset(model.base_at(12), None);
    model.truncate(12);
    model.truncate_prefix(12);
    events.wait("a reset", |event| matches!(event, LogEvent::Reset).then_some(()));
    log.append(model.write_many(epoch(2), 3, 20_000));
    events.wait_durable(model.last());
    assert_eq!(read_all(&log), model.batches);
    let backlog = log.metrics();
    assert_eq!((backlog.queued_batches, backlog.queued_bytes), (0, 0));
}

#[test]
fn set_complete_does_not_wait_for_space() {
    let (_fs, log, ..) = full(8);
    log.set_complete();
    assert!(log.failure().is_none());
}

#[test]
fn a_tail_that_does_not_fit_into_quarantine_is_truncated_once_there_is_space() {
    let fs = MemFileSystem::new(9);
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    let mut model = LogModel::new();
    log.append(model.write_many(epoch(1), 12, 20_000));
    events.wait_durable(model.last());
    let tail = model.batches[4..].to_vec();
    fs.set_capacity(Some(fs.used() + 30_000));
    log.truncate(LogIndex(4), TailFate::Quarantine);
    model.truncate(4);
    log.append(model.write_many(epoch(2), 6, 100));
    // This means the new batches, and must not delete the old ones with the same indexes.
    log.truncate_prefix(LogIndex(9));
    support::until("the log waits for space", || {
        assert!(log.failure().is_none(), "{:?}", log.failure());
        log.metrics().busy_for.is_some_and(|busy| busy >= Duration::from_millis(50))
    });
    assert!(log.quarantined().is_empty());
    fs.set_capacity(None);
    events.wait_durable(model.last());
    let files = log.quarantined();
    assert_eq!(files.len(), 1);
    assert_eq!(files[0].load(&fs).unwrap(), tail);
    model.truncate_prefix(log.first().0 - 1);
    assert_eq!(read_all(&log), model.batches);
}

#[test]
fn an_append_without_space_can_be_retried() {
    let fs = MemFileSystem::new(3);
    let (mut core, _) = open_core(&fs, "/data").unwrap();
    let mut model = LogModel::new();
    assert_eq!(core.space(), Space::Plenty);
    fs.set_capacity(Some(fs.used() + 2 * SEGMENT));
    assert_eq!(core.space(), Space::Low);
    fs.set_capacity(Some(fs.used() + SEGMENT / 2));
    assert_eq!(core.space(), Space::Scarce);
    model.write_many(epoch(1), 8, 20_000);
    let error = core.append(&model.batches).unwrap_err();
    assert!(matches!(*error, LogError::NoSpace(_)), "{error}");
    assert_eq!(core.last().index, LogIndex(3));
    core.sync().unwrap();
    fs.set_capacity(None);
    core.append(&model.batches[3..]).unwrap();
    core.sync().unwrap();
    assert_eq!(core_read_all(&core), model.batches);
    drop(core);
    let (core, _) = open_core(&fs.crash_with(Unsynced::Lost), "/data").unwrap();
    assert_eq!(core_read_all(&core), model.batches);
}

#[test]
fn without_space_for_index_files_the_next_start_writes_them() {
    let fs = MemFileSystem::new(4);
    let (mut core, _) = open_core(&fs, "/data").unwrap();
    for _ in 0..9 {
        fs.fail(Operation::Create, ".idx", 0, ErrorKind::StorageFull);
    }
    let mut model = LogModel::new();
    core.append(&model.write_many(epoch(1), 8, 20_000)).unwrap();
    core.sync().unwrap();
    assert_eq!(core_read_all(&core), model.batches);
    assert!(support::index_files(&fs, "/data").is_empty());
    fs.heal();
    drop(core);
    drop(open_core(&fs, "/data").unwrap());
    assert_eq!(support::index_files(&fs, "/data").len(), segments(&fs, "/data").len() - 1);
}

#[test]
fn the_reason_why_a_log_stopped_is_kept_until_it_is_opened_again() {
    let fs = MemFileSystem::new(5);
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    let mut model = LogModel::new();
    let directory = Path::new("/data");
    assert_eq!(Stopped::read(&fs, directory).unwrap(), None);
    fs.fail(Operation::SyncData, ".seg", 0, ErrorKind::Other);
    log.append(model.write_many(epoch(1), 1, 100));
    let error = events.wait_failed();
    log.close().unwrap_err();
    let fs = fs.crash_with(Unsynced::Lost);
    let stopped = Stopped::read(&fs, directory).unwrap().unwrap();
    assert_eq!(stopped.operation.as_deref(), Some("fdatasync"));
    assert_eq!(stopped.path.as_deref(), Some(Path::new("/data/log/00000000000000000000.seg")));
    assert_eq!(stopped.what, error.to_string());
    assert!(stopped.at.0 > 1_600_000_000_000);
    let (log, recovered, _) = open(&fs, options("/data")).unwrap();
    assert_eq!(recovered.stopped, Some(stopped));
    log.close().unwrap();
    assert_eq!(Stopped::read(&fs, directory).unwrap(), None);
}

#[test]
fn the_real_file_system_knows_its_free_space() {
    let folder = tempfile::tempdir().unwrap();
    assert!(RealFileSystem.free_space(folder.path()).unwrap().unwrap() > 0);
    assert!(RealFileSystem.free_space(Path::new("/no/such/folder")).is_err());
}

#[test]
fn a_growing_log_leaves_room_for_the_next_snapshot_and_for_state_files() {
    for snapshot_bytes in [0, SEGMENT / 2] {
        let fs = MemFileSystem::new(10);
        let (capacity, room) = (5 * SEGMENT + 12_000 + snapshot_bytes, snapshot_bytes + fs.reserve());
        fs.set_capacity(Some(capacity));
        let (log, _, events) = open(&fs, options("/data")).unwrap();
        log.keep_room_for_snapshot(snapshot_bytes);
        log.append(LogModel::new().write_many(epoch(1), 24, 20_000));
        events.wait_space(Space::Exhausted);
        assert!(fs.used() + room <= capacity, "{} of {capacity} bytes are used", fs.used());
    }
}

#[test]
fn a_log_that_is_opened_leaves_room_for_the_snapshot_after_those_on_the_disk() {
    let fs = MemFileSystem::new(11);
    drop(open_core(&fs, "/data").unwrap());
    fs.create_dir(Path::new("/data/snapshot")).unwrap();
    fs.create(Path::new("/data/snapshot/1.snap")).unwrap().allocate(SEGMENT).unwrap();
    fs.set_capacity(Some(fs.used() + 2 * SEGMENT));
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    log.append(LogModel::new().write_many(epoch(1), 12, 20_000));
    events.wait_space(Space::Exhausted);
    assert_eq!(segments(&fs, "/data").len(), 1);
}

#[test]
fn the_first_segment_may_use_the_reserve() {
    let fs = MemFileSystem::new(12);
    fs.set_capacity(Some(SEGMENT + 12_000));
    open_core(&fs, "/data").unwrap();
}

#[test]
fn a_waiting_reset_quarantines_only_what_the_leader_lacks() {
    let fs = MemFileSystem::new(13);
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    let mut model = LogModel::new();
    log.append(model.write_many(epoch(1), 12, 20_000));
    events.wait_durable(model.last());
    wait_for_preallocated(&fs);
    fs.set_capacity(Some(fs.used() + SEGMENT));
    log.reset(LogBase::default(), Some(LogIndex::ZERO));
    log.exempt_from_quarantine(model.base_at(11).history());
    events.wait("a reset", |event| matches!(event, LogEvent::Reset).then_some(()));
    assert_eq!(log.quarantined()[0].load(&fs).unwrap(), model.batches[11..]);
}
