//! Tests what survives a power cut.

use rand::SeedableRng;

use super::*;

fn tree() -> Tree {
    Tree::new(64 * PAGE)
}

fn file(tree: &mut Tree, name: &str, text: &[u8]) -> Inode {
    let inode = tree.create(ROOT, OsStr::new(name), NodeKind::File).unwrap();
    tree.write(inode, 0, text).unwrap();
    inode
}

fn text(tree: &Tree, name: &str) -> Option<Vec<u8>> {
    let inode = tree.lookup(ROOT, OsStr::new(name)).ok()?;
    Some(tree.read(inode, 0, 100).unwrap())
}

#[test]
fn a_file_is_durable_after_a_sync_of_file_and_folder() {
    let mut disk = tree();
    let both = file(&mut disk, "both", b"b");
    let bytes = file(&mut disk, "bytes", b"f");
    disk.sync(both).unwrap();
    disk.sync(bytes).unwrap();
    disk.remove(ROOT, OsStr::new("bytes")).unwrap();
    file(&mut disk, "name", b"n");
    disk.sync(ROOT).unwrap();
    file(&mut disk, "late", b"l");
    disk.lose_power(None);
    assert_eq!(text(&disk, "both"), Some(b"b".to_vec()));
    assert_eq!(text(&disk, "bytes"), None);
    assert_eq!(text(&disk, "name"), Some(Vec::new()), "a name without bytes");
    assert_eq!(text(&disk, "late"), None);
}

#[test]
fn a_rename_is_durable_with_the_folder() {
    let mut disk = tree();
    let old = file(&mut disk, "state", b"old");
    disk.sync(old).unwrap();
    disk.sync(ROOT).unwrap();
    let new = file(&mut disk, "state.new", b"new");
    disk.sync(new).unwrap();
    let rename = |disk: &mut Tree| {
        disk.rename((ROOT, OsStr::new("state.new")), (ROOT, OsStr::new("state"))).unwrap();
    };
    rename(&mut disk);
    assert_eq!(text(&disk, "state"), Some(b"new".to_vec()));
    disk.lose_power(None);
    assert_eq!(text(&disk, "state"), Some(b"old".to_vec()));
    let new = file(&mut disk, "state.new", b"new");
    disk.sync(new).unwrap();
    rename(&mut disk);
    disk.sync(ROOT).unwrap();
    disk.lose_power(None);
    assert_eq!(text(&disk, "state"), Some(b"new".to_vec()));
    assert_eq!(text(&disk, "state.new"), None);
}

#[test]
fn a_rename_is_atomic() {
    for seed in 0..64 {
        let mut disk = tree();
        let old = file(&mut disk, "state", b"old");
        disk.sync(old).unwrap();
        disk.sync(ROOT).unwrap();
        let new = file(&mut disk, "state.new", b"new");
        disk.sync(new).unwrap();
        disk.rename((ROOT, OsStr::new("state.new")), (ROOT, OsStr::new("state"))).unwrap();
        disk.lose_power(Some(&mut StdRng::seed_from_u64(seed)));
        let state = text(&disk, "state").unwrap();
        assert!(state == b"old" || state == b"new", "seed {seed}: {state:?}");
    }
}

#[test]
fn failed_syncs_return_an_error_and_lying_ones_do_not() {
    let mut disk = tree();
    let one = file(&mut disk, "one", b"1");
    disk.sync(ROOT).unwrap();
    disk.faults.fsync = FsyncMode::FailsOnce;
    assert_eq!(disk.sync(one), Err(Errno::EIO));
    disk.sync(one).unwrap();
    disk.faults.fsync = FsyncMode::Lies;
    let two = file(&mut disk, "two", b"2");
    disk.sync(two).unwrap();
    disk.lose_power(None);
    assert_eq!(text(&disk, "one"), Some(vec![0]), "its length came through, its bytes did not");
    assert_eq!(text(&disk, "two"), None);
}

#[test]
fn a_full_disk_rejects_writes_until_space_is_freed() {
    let mut disk = tree();
    let big = file(&mut disk, "big", b"x");
    assert_eq!(disk.allocate(big, 64 * PAGE as u64), Err(Errno::ENOSPC));
    disk.allocate(big, 62 * PAGE as u64).unwrap();
    disk.write(big, 0, b"overwriting takes no space").unwrap();
    let small = disk.create(ROOT, OsStr::new("small"), NodeKind::File).unwrap();
    disk.write(small, 0, b"fits").unwrap();
    assert_eq!(disk.write(small, PAGE as u64, b"does not"), Err(Errno::ENOSPC));
    disk.remove(ROOT, OsStr::new("big")).unwrap();
    disk.write(small, PAGE as u64, b"does").unwrap();
    assert_eq!(disk.counts.no_space, 2);
}

#[test]
fn an_open_file_survives_its_removal() {
    let mut disk = tree();
    let open = file(&mut disk, "open", b"text");
    disk.opened(open);
    disk.remove(ROOT, OsStr::new("open")).unwrap();
    assert_eq!(disk.read(open, 0, 10).unwrap(), b"text");
    disk.released(open);
    assert_eq!(disk.read(open, 0, 10), Err(Errno::ENOENT));
}
