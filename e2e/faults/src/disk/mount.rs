//! Makes the tree available as a FUSE file system. The kernel caches nothing.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    BackgroundSession, BsdFileFlags, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, MountOption, OpenFlags, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow,
    WriteFlags,
};
use parking_lot::Mutex;

use super::content::PAGE;
use super::tree::{Inode, NodeKind, Tree};

const NO_CACHING: Duration = Duration::ZERO;
const GENERATION: Generation = Generation(0);
const NO_HANDLE: FileHandle = FileHandle(0);

/// Mounts `tree` at `folder` until the session is dropped.
pub(super) fn mount(tree: Arc<Mutex<Tree>>, folder: &Path) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options =
        vec![MountOption::FSName("mainstay-faults".to_owned()), MountOption::NoDev, MountOption::NoSuid];
    fuser::spawn_mount(Mount { tree }, folder, &config)
}

struct Mount {
    tree: Arc<Mutex<Tree>>,
}

impl Mount {
    fn attributes(&self, inode: Inode) -> Result<FileAttr, Errno> {
        let (kind, length) = self.tree.lock().describe(inode).map_err(to_errno)?;
        let (kind, perm) = match kind {
            NodeKind::Folder => (FileType::Directory, 0o755),
            NodeKind::File => (FileType::RegularFile, 0o644),
        };
        Ok(FileAttr {
            ino: INodeNo(inode),
            size: length,
            blocks: length.div_ceil(512),
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: PAGE as u32,
            flags: 0,
        })
    }

    fn reply_entry(&self, inode: Result<Inode, nix::errno::Errno>, reply: ReplyEntry) {
        match inode.map_err(to_errno).and_then(|inode| self.attributes(inode)) {
            Ok(attributes) => reply.entry(&NO_CACHING, &attributes, GENERATION),
            Err(error) => reply.error(error),
        }
    }

    /// A slow sync runs in its own thread, so that other requests need not wait.
    fn sync(&self, inode: Inode, reply: ReplyEmpty) {
        let delay = self.tree.lock().faults.delay;
        if delay.is_zero() {
            reply_result(self.tree.lock().sync(inode), reply);
            return;
        }
        let tree = Arc::clone(&self.tree);
        std::thread::spawn(move || {
            std::thread::sleep(delay);
            reply_result(tree.lock().sync(inode), reply);
        });
    }
}

fn reply_result(result: Result<(), nix::errno::Errno>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(to_errno(error)),
    }
}

fn to_errno(error: nix::errno::Errno) -> Errno {
    Errno::from_i32(error as i32)
}

impl Filesystem for Mount {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.tree.lock().lookup(parent.0, name);
        self.reply_entry(found, reply);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attributes(ino.0) {
            Ok(attributes) => reply.attr(&NO_CACHING, &attributes),
            Err(error) => reply.error(error),
        }
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        _mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        _atime: Option<TimeOrNow>,
        _mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        handle: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        if let Some(size) = size
            && let Err(error) = self.tree.lock().resize(ino.0, size)
        {
            reply.error(to_errno(error));
            return;
        }
        self.getattr(request, ino, handle, reply);
    }

    fn mkdir(&self, _: &Request, parent: INodeNo, name: &OsStr, _: u32, _: u32, reply: ReplyEntry) {
        let made = self.tree.lock().create(parent.0, name, NodeKind::Folder);
        self.reply_entry(made, reply);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_result(self.tree.lock().remove(parent.0, name), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_result(self.tree.lock().remove(parent.0, name), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _: RenameFlags,
        reply: ReplyEmpty,
    ) {
        reply_result(self.tree.lock().rename((parent.0, name), (new_parent.0, new_name)), reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: u32,
        _umask: u32,
        _flags: i32,
        reply: ReplyCreate,
    ) {
        let made = self.tree.lock().create(parent.0, name, NodeKind::File);
        match made.map_err(to_errno).and_then(|inode| Ok((inode, self.attributes(inode)?))) {
            Ok((inode, attributes)) => {
                self.tree.lock().opened(inode);
                reply.created(&NO_CACHING, &attributes, GENERATION, NO_HANDLE, FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(error) => reply.error(error),
        }
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.tree.lock().opened(ino.0);
        reply.opened(NO_HANDLE, FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.tree.lock().read(ino.0, offset, size as usize) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(to_errno(error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.tree.lock().write(ino.0, offset, data) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(to_errno(error)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        if mode == 0 {
            reply_result(self.tree.lock().allocate(ino.0, offset.saturating_add(length)), reply);
        } else {
            reply.error(Errno::EOPNOTSUPP);
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.tree.lock().released(ino.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(ino.0, reply);
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(ino.0, reply);
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let listed = self.tree.lock().list(ino.0);
        match listed {
            Ok(names) => {
                for (at, (name, inode, kind)) in names.into_iter().enumerate().skip(offset as usize) {
                    let kind = match kind {
                        NodeKind::Folder => FileType::Directory,
                        NodeKind::File => FileType::RegularFile,
                    };
                    if reply.add(INodeNo(inode), at as u64 + 1, kind, name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(error) => reply.error(to_errno(error)),
        }
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (all, free) = self.tree.lock().space();
        reply.statfs(all as u64, free as u64, free as u64, 1 << 20, 1 << 20, PAGE as u32, 255, PAGE as u32);
    }
}
