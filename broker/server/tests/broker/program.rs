//! The broker program: its output and exit codes, and that a failed start leaves nothing behind.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use mainstay_checker::timing;

use crate::support::{TIMEOUT, soon};

/// Like [`crate::support::until`], for tests without a runtime.
fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let deadline = soon();
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(Instant::now() < deadline, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(3));
    }
}

fn program() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mainstay-broker"));
    command.env_remove("RUST_LOG").env_remove("MAINSTAY_MEMBER");
    command
}

fn dev(data: &Path) -> Command {
    let mut command = program();
    command.args(["dev", "--listen", "127.0.0.1:0"]).arg("--data").arg(data);
    command
}

/// Runs a command that must fail with this exit code. Returns its stderr.
fn fails(mut command: Command, code: i32) -> String {
    let Output { status, stderr, .. } = command.output().unwrap();
    let said = String::from_utf8(stderr).unwrap();
    assert_eq!(status.code(), Some(code), "{said}");
    said
}

/// A running broker, and the line that it printed when it was ready.
struct Running {
    child: Child,
    line: String,
}

impl Running {
    fn start(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert!(line.contains("ready"), "{line}");
        Self { child, line }
    }

    fn client(&self) -> SocketAddr {
        let text = self.line.split("connect to ").nth(1).unwrap().split(';').next().unwrap();
        text.parse().unwrap()
    }

    /// Sends SIGTERM. Returns the exit code.
    fn terminate(mut self) -> Option<i32> {
        let id = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(id, rustix::process::Signal::TERM).unwrap();
        wait_for("the broker ends", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn dev_prints_its_addresses_and_stops_in_time() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    for _ in 0..2 {
        let broker = Running::start(dev(&data));
        let expected = format!("data in {}, messages kept for 72 hours", data.display());
        assert!(broker.line.contains(&expected), "{}", broker.line);
        TcpStream::connect(broker.client()).unwrap();
        let start = Instant::now();
        assert_eq!(broker.terminate(), Some(0));
        timing::record("dev broker stopped", "time until it exits", start.elapsed(), Duration::from_secs(5));
    }
}

/// While the process runs, its machine refuses connections to the closed port. A pod that has ended does not answer.
#[test]
fn a_replicated_broker_stays_until_its_clients_have_changed_to_another() {
    let folder = tempfile::tempdir().unwrap();
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    peer.set_nonblocking(true).unwrap();
    let peer_address = peer.local_addr().unwrap();
    let file = folder.path().join("broker.toml");
    let text = format!(
        "cluster = \"c\"\ngroup = 0\nmember = \"a\"\ndata = \"{}\"\n[replication]\nmode = \"raft\"\n\
         [listen]\nclient = \"127.0.0.1:0\"\ninternal = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n\
         [[groups]]\nid = 0\naddress = \"h:1\"\nmembers = [{{name = \"a\", address = \"127.0.0.1:1\"}}, \
         {{name = \"b\", address = \"{peer_address}\"}}, {{name = \"c\", address = \"127.0.0.1:3\"}}]\n",
        folder.path().join("data").display()
    );
    fs::write(&file, text).unwrap();
    let mut command = program();
    command.arg("run").arg("--config").arg(&file).stdout(Stdio::null()).stderr(Stdio::null());
    let mut broker = Running { child: command.spawn().unwrap(), line: String::new() };
    wait_for("it has started and connects to another member", || {
        assert_eq!(broker.child.try_wait().unwrap(), None, "it ended by itself");
        peer.accept().ok()
    });
    let start = Instant::now();
    assert_eq!(broker.terminate(), Some(0));
    assert!(start.elapsed() >= Duration::from_secs(2), "{:?}", start.elapsed());
}

#[test]
fn errors_name_wrong_flags_and_commands() {
    for (arguments, expected) in [
        (vec!["dev", "--lisen", "x"], "--lisen"),
        (vec!["dev", "--listen", "nowhere"], "nowhere"),
        (vec!["fly"], "fly"),
        (vec!["run"], "--config"),
    ] {
        let mut command = program();
        command.args(arguments);
        assert!(fails(command, 2).contains(expected));
    }
}

#[test]
fn a_configuration_is_checked_without_starting() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("broker.toml");
    let check = || {
        let mut command = program();
        command.arg("check-config").arg("--config").arg(&file);
        command
    };
    assert!(
        fails(check(), 1).contains("broker.toml: No such file") || fails(check(), 1).contains("cannot read")
    );
    let text = "cluster = \"c\"\ngroup = 0\nmember = \"m\"\ndata = \"/tmp/x\"\n[replication]\nmode = \"none\"\n\
        [listen]\ninternal = \"127.0.0.1:8082\"\n[[groups]]\nid = 0\naddress = \"h:1\"\n\
        members = [{name = \"m\", address = \"h:2\"}]\n";
    fs::write(&file, text).unwrap();
    let output = check().output().unwrap();
    assert!(output.status.success());
    assert!(String::from_utf8(output.stdout).unwrap().contains("member m of group 0 in cluster c"));
    let closed_pipe = std::io::pipe().unwrap().1;
    assert!(check().stdout(closed_pipe).status().unwrap().success());
    fs::write(&file, format!("colour = 1\n{text}")).unwrap();
    let said = fails(check(), 1);
    assert!(said.contains("colour") && said.contains("broker.toml"), "{said}");
}

#[test]
fn a_port_in_use_is_reported_and_no_data_folder_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let flags = ["--listen", "--internal", "--http"];
    for flag in flags {
        let mut command = program();
        command.arg("dev").arg("--data").arg(&data);
        // The defaults are the neighbours of the client port, which another test may be using.
        for other in flags.into_iter().filter(|other| *other != flag) {
            command.args([other, "127.0.0.1:0"]);
        }
        command.args([flag, &address]);
        let said = fails(command, 1);
        assert!(said.contains(&address) && said.contains("in use"), "{said}");
        assert!(!data.exists());
    }
}

#[test]
fn a_folder_in_use_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let _first = Running::start(dev(&data));
    let said = fails(dev(&data), 1);
    assert!(said.contains("in use by another process") && said.contains("data"), "{said}");
}

#[test]
fn a_foreign_folder_is_refused_and_not_changed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "precious").unwrap();
    let said = fails(dev(&file), 1);
    assert!(said.contains(&*file.display().to_string()), "{said}");
    let said = fails(dev(folder.path()), 1);
    assert!(said.contains("not a data folder"), "{said}");
    assert_eq!(fs::read_to_string(&file).unwrap(), "precious");
}

#[test]
fn a_folder_of_another_cluster_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    assert_eq!(Running::start(dev(&data)).terminate(), Some(0));
    let file = folder.path().join("broker.toml");
    let text = format!(
        "cluster = \"other\"\ngroup = 0\nmember = \"m\"\ndata = \"{}\"\n[replication]\nmode = \"none\"\n\
         [listen]\nclient = \"127.0.0.1:0\"\ninternal = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n\
         [[groups]]\nid = 0\naddress = \"h:1\"\nmembers = [{{name = \"m\", address = \"h:2\"}}]\n",
        data.display()
    );
    fs::write(&file, text).unwrap();
    let mut command = program();
    command.arg("run").arg("--config").arg(&file);
    let said = fails(command, 1);
    assert!(said.contains("belongs to cluster 'dev' group 0, not to cluster 'other'"), "{said}");
}

#[test]
fn damaged_files_are_reported_and_not_changed() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    assert_eq!(Running::start(dev(&data)).terminate(), Some(0));
    for name in ["node", "granted", "membership"] {
        let path = data.join(name);
        let good = fs::read(&path).unwrap();
        let mut bad = good.clone();
        *bad.last_mut().unwrap() ^= 1;
        fs::write(&path, &bad).unwrap();
        let said = fails(dev(&data), 1);
        assert!(said.contains(&*path.display().to_string()) && said.contains("damaged"), "{said}");
        assert_eq!(fs::read(&path).unwrap(), bad);
        fs::write(&path, good).unwrap();
    }
    let segment = fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let segment = segment.filter(|path| path.extension().is_some_and(|e| e == "seg")).min().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let batch = bytes.windows(4).position(|window| window == b"MSB1").unwrap();
    bytes[batch + 40] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    let said = fails(dev(&data), 1);
    assert!(said.contains(&*segment.display().to_string()) && said.contains("damaged"), "{said}");
    assert_eq!(fs::read(&segment).unwrap(), bytes);
    let identity = data.join("node");
    fs::remove_file(&identity).unwrap();
    let said = fails(dev(&data), 1);
    assert!(said.contains("holds a log, but its file 'node' is gone"), "{said}");
}

#[test]
fn a_fenced_broker_leaves_its_data_folder_alone_until_the_fence_is_lifted() {
    let folder = tempfile::tempdir().unwrap();
    let [data, file, fence] = ["data", "broker.toml", "fenced"].map(|name| folder.path().join(name));
    let config = format!(
        "cluster = 'c'\ngroup = 0\nmember = 'c-0-1'\ndata = '{}'\n[replication]\nmode = 'none'\n\
         [listen]\nclient = '127.0.0.1:0'\ninternal = '127.0.0.1:0'\nhttp = '127.0.0.1:0'\n\
         [[groups]]\nid = 0\naddress = 'c:1'\nmembers = [{{ name = 'c-0-1', address = 'c:2' }}]\n",
        data.display()
    );
    fs::write(&file, config).unwrap();
    fs::write(&fence, "c-0-0\nc-0-1\n").unwrap();
    let mut child = program().args(["run", "--config"]).arg(&file).stderr(Stdio::piped()).spawn().unwrap();
    let (sender, lines) = std::sync::mpsc::channel();
    let log = BufReader::new(child.stderr.take().unwrap());
    std::thread::spawn(move || log.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let broker = Running { child, line: String::new() };
    let until = |text: &str| while !lines.recv_timeout(TIMEOUT).expect(text).contains(text) {};

    until("not starting");
    assert!(!data.exists());
    fs::write(&fence, "c-0-0\nc-0-10\n").unwrap();
    until("role changed");
    fs::write(&fence, "c-0-1\n").unwrap();
    until("not starting");
    mainstay_storage::DataFolder::open(&mainstay_storage::RealFileSystem, &data).expect("is not locked");
    assert_eq!(broker.terminate(), Some(0));
}
