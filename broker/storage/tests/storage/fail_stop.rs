//! A failed write or fdatasync stops the log: nothing is acknowledged or retried. A full disk does not stop it.

use std::io::ErrorKind;
use std::time::Duration;

use mainstay_record::{BatchKind, EntryId, LogIndex};
use mainstay_storage::{Flush, LogError, LogEvent, MemFileSystem, Operation, Space, TailFate, Unsynced};

use crate::support::{
    LogModel, core_read_all, epoch, find, open, open_core, options, read_all, segments, until,
};

#[test]
fn after_a_failed_fdatasync_the_core_writes_nothing_more() {
    let fs = MemFileSystem::new(1);
    let mut model = LogModel::new();
    let (mut core, _) = open_core(&fs, "/data").unwrap();
    core.append(&model.write_many(epoch(1), 2, 100)).unwrap();
    core.sync().unwrap();
    core.append(&model.write_many(epoch(1), 1, 100)).unwrap();
    fs.fail(Operation::SyncData, ".seg", 0, ErrorKind::Other);
    let error = core.sync().unwrap_err();
    assert!(error.to_string().contains("cannot fdatasync /data/log/00000000000000000000.seg"), "{error}");
    let changes = fs.changes();
    // The disk would accept all of this again.
    assert!(core.sync().is_err());
    assert!(core.append(&model.write_many(epoch(1), 1, 100)).is_err());
    assert!(core.truncate(LogIndex(1), TailFate::Discard).is_err());
    let last = core.close().unwrap_err();
    assert_eq!(last.to_string(), error.to_string());
    assert_eq!(fs.changes(), changes);
}

#[test]
fn batches_recovered_after_a_failed_fdatasync_are_really_on_the_disk() {
    // The page cache shows the batch and counts it as clean. So reading it proves nothing, and syncing it does nothing.
    let fs = MemFileSystem::new(2);
    let mut model = LogModel::new();
    let (mut core, _) = open_core(&fs, "/data").unwrap();
    core.append(&model.write_many(epoch(1), 2, 100)).unwrap();
    core.sync().unwrap();
    core.append(&model.write_many(epoch(1), 1, 100)).unwrap();
    fs.fail(Operation::SyncData, ".seg", 0, ErrorKind::Other);
    core.sync().unwrap_err();

    let fs = fs.kill();
    let (core, recovered) = open_core(&fs, "/data").unwrap();
    assert_eq!(recovered.last.index, LogIndex(3));
    drop(core);
    let (core, _) = open_core(&fs.crash_with(Unsynced::Lost), "/data").unwrap();
    assert_eq!(core_read_all(&core), model.batches);
}

#[test]
fn a_torn_tail_is_cut_again_if_the_first_cut_did_not_reach_the_disk() {
    let fs = MemFileSystem::new(9);
    let mut model = LogModel::new();
    let (mut core, _) = open_core(&fs, "/data").unwrap();
    core.append(&model.write_many(epoch(1), 3, 300)).unwrap();
    core.sync().unwrap();
    core.append(&model.write_many(epoch(1), 2, 300)).unwrap();
    drop(core);
    let segment = segments(&fs, "/data").remove(0);
    let fs = fs.kill();
    let fourth = find(&fs.contents(&segment).unwrap(), &model.batches[3]);
    fs.flip_bit(&segment, fourth + 100, 1).unwrap();
    fs.fail(Operation::SyncData, ".seg", 0, ErrorKind::Other);
    open_core(&fs, "/data").unwrap_err();

    let fs = fs.kill();
    let (mut core, _) = open_core(&fs, "/data").unwrap();
    model.truncate(3);
    // It is as long as the fourth batch before it, so the old fifth one would continue it.
    core.append(&[model.write_as(BatchKind::Data, epoch(1), &[9; 300])]).unwrap();
    core.sync().unwrap();
    let (core, _) = open_core(&fs.crash_with(Unsynced::Lost), "/data").unwrap();
    assert_eq!(core_read_all(&core), model.batches);
}

#[test]
fn a_disk_that_fails_is_reported_once_and_acknowledges_nothing() {
    for (operation, name) in
        [(Operation::SyncData, ".seg"), (Operation::Write, ".seg"), (Operation::Write, "mark")]
    {
        let fs = MemFileSystem::new(3);
        let (log, _, events) = open(&fs, options("/data")).unwrap();
        let mut model = LogModel::new();
        log.append(model.write_many(epoch(1), 3, 100));
        events.wait_durable(model.last());
        let acknowledged = events.durable();

        fs.fail(operation, name, 0, ErrorKind::Other);
        log.append(model.write_many(epoch(1), 3, 100));
        let error = events.wait_failed();
        assert!(matches!(*error, LogError::Io(_)), "{error}");
        assert_eq!(fs.heal(), 0);
        log.append(model.write_many(epoch(1), 1, 100));
        log.truncate(LogIndex(1), TailFate::Discard);
        assert_eq!(log.failure().unwrap().to_string(), error.to_string());
        assert_eq!(log.batch(LogIndex(2)).unwrap(), model.batches[1], "reading goes on");
        assert_eq!(log.close().unwrap_err().to_string(), error.to_string());

        assert_eq!(events.durable(), acknowledged, "{operation:?} {name}");
        let failures = events.all().iter().filter(|event| matches!(event, LogEvent::Failed(_))).count();
        assert_eq!(failures, 1);
        let (log, recovered, _) = open(&fs.crash(), options("/data")).unwrap();
        assert!(recovered.last >= acknowledged && !recovered.clean);
        assert!(model.batches.starts_with(&read_all(&log)));
    }
}

#[test]
fn a_failed_flush_ends_an_asynchronous_log() {
    let fs = MemFileSystem::new(4);
    let mut options = options("/data");
    options.flush = Flush::Async { interval: Duration::from_millis(5) };
    let (log, _, events) = open(&fs, options).unwrap();
    let mut model = LogModel::new();
    fs.fail(Operation::SyncData, ".seg", 0, ErrorKind::Other);
    log.append(model.write_many(epoch(1), 3, 100));
    events.wait_failed();
    assert_eq!(events.durable(), EntryId::ZERO);
    assert!(log.close().is_err());
}

#[test]
fn a_failure_to_begin_a_segment_stops_the_log() {
    for (operation, name) in
        [(Operation::Rename, "spare"), (Operation::SyncDir, "log"), (Operation::SyncData, "mark")]
    {
        let fs = MemFileSystem::new(5);
        let mut model = LogModel::new();
        let (mut core, _) = open_core(&fs, "/data").unwrap();
        core.append(&model.write_many(epoch(1), 5, 10_000)).unwrap();
        core.sync().unwrap();
        fs.fail(operation, name, 0, ErrorKind::Other);
        core.append(&model.write_many(epoch(1), 5, 10_000)).unwrap_err();
        assert_eq!(fs.heal(), 0, "{operation:?} did not happen");
        let (core, recovered) = open_core(&fs.crash(), "/data").unwrap();
        assert!(recovered.last.index >= LogIndex(5));
        assert!(model.batches.starts_with(&core_read_all(&core)));
    }
}

#[test]
fn a_full_disk_does_not_stop_the_log() {
    let fs = MemFileSystem::new(6);
    for _ in 0..100_000 {
        fs.fail(Operation::Create, "spare", 1, ErrorKind::StorageFull);
    }
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    until("the full disk is noticed", || log.metrics().space == Space::Exhausted);
    // The active segment has room for exactly these batches, so none of the later ones can become durable.
    let mut model = LogModel::new();
    log.append(model.write_many(epoch(1), 6, 10_000));
    events.wait_durable(model.last());
    let acknowledged = model.last();
    log.append(model.write_many(epoch(1), 8, 10_000));
    assert_eq!(read_all(&log), model.batches);
    assert_eq!(events.durable(), acknowledged);
    assert!(log.failure().is_none());
    fs.heal();
    events.wait_durable(model.last());
    log.close().unwrap();
}

#[test]
fn a_log_can_be_closed_while_the_disk_is_full() {
    let fs = MemFileSystem::new(7);
    for _ in 0..100_000 {
        fs.fail(Operation::Create, "spare", 1, ErrorKind::StorageFull);
    }
    let (log, _, events) = open(&fs, options("/data")).unwrap();
    let mut model = LogModel::new();
    log.append(model.write_many(epoch(1), 3, 10_000));
    events.wait_durable(model.last());
    let acknowledged = model.last();
    log.append(model.write_many(epoch(1), 8, 10_000));
    let error = log.close().unwrap_err();
    assert!(error.to_string().contains("next segment"), "{error}");
    assert!(events.durable() >= acknowledged);
    fs.heal();
    let (log, recovered, _) = open(&fs.crash(), options("/data")).unwrap();
    assert!(recovered.last >= events.durable());
    assert!(model.batches.starts_with(&read_all(&log)));
}

#[test]
fn opening_on_a_full_disk_is_an_error() {
    let fs = MemFileSystem::new(8);
    for _ in 0..1000 {
        fs.fail(Operation::Create, "spare", 0, ErrorKind::StorageFull);
    }
    let error = open(&fs, options("/data")).unwrap_err();
    assert!(error.to_string().contains("the next segment"), "{error}");
    fs.heal();
    let (_, recovered, _) = open(&fs, options("/data")).unwrap();
    assert_eq!(recovered.last, EntryId::ZERO);
}
