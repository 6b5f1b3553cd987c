//! Sends over the classic protocol, beside gRPC on the same broker and beside a bare echo of the same framing.

use std::io::{BufReader, BufWriter, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, ensure};
use bytes::Bytes;
use mainstay_remoting::{Frame, request, response};
use tokio::io::AsyncBufReadExt;

use crate::load::{self, Workload};
use crate::stats::{Latencies, Stats};

const BUFFER_BYTES: usize = 64 << 10;

/// Prints one line for each round. The broker is a `dev` broker, which has flush Sync.
pub(crate) async fn measure(
    program: &Path,
    directory: &Path,
    workload: &Workload,
    rounds: usize,
) -> anyhow::Result<()> {
    let data = tempfile::tempdir_in(directory)?;
    let mut broker = tokio::process::Command::new(program)
        .args(["dev", "--listen", "127.0.0.1:0", "--data"])
        .arg(data.path())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    let mut ready = String::new();
    tokio::io::BufReader::new(broker.stdout.take().context("no output")?).read_line(&mut ready).await?;
    // The classic port serves both protocols.
    let address = ready
        .split("; ")
        .find_map(|part| part.strip_prefix("classic clients to "))
        .context("the broker has no classic port")?;
    let echo = start_echo()?;
    println!(
        "{:>10} {:>10} {:>10} {:>15} {:>15}",
        "gRPC/s", "classic/s", "echo/s", "classic / gRPC", "classic / echo"
    );
    for _ in 0..rounds {
        let grpc = load::send(address, workload).await?.per_second;
        let classic = tokio::task::block_in_place(|| send(address, workload))?.per_second;
        let echo = tokio::task::block_in_place(|| send(&echo, workload))?.per_second;
        println!("{grpc:10.0} {classic:10.0} {echo:10.0} {:15.2} {:15.2}", classic / grpc, classic / echo);
    }
    Ok(broker.kill().await?)
}

/// A connection that writes its frames when it has nothing more to read.
struct Framed {
    reader: BufReader<TcpStream>,
    writer: BufWriter<TcpStream>,
}

impl Framed {
    fn new(stream: TcpStream) -> anyhow::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self {
            reader: BufReader::with_capacity(BUFFER_BYTES, stream.try_clone()?),
            writer: BufWriter::with_capacity(BUFFER_BYTES, stream),
        })
    }

    fn read(&mut self) -> anyhow::Result<Frame> {
        if self.reader.buffer().is_empty() {
            self.writer.flush()?;
        }
        let mut start = [0; 8];
        self.reader.read_exact(&mut start)?;
        let mut frame = vec![0; start.len() + Frame::remaining_length(start)?];
        frame[..start.len()].copy_from_slice(&start);
        self.reader.read_exact(&mut frame[start.len()..])?;
        Ok(Frame::decode(&frame.into())?)
    }

    fn write(&mut self, frame: &Frame) -> anyhow::Result<()> {
        Ok(self.writer.write_all(&frame.encode())?)
    }
}

/// Starts a thread that decodes each request and answers it with success. Returns its address.
fn start_echo() -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    let answer = |stream| -> anyhow::Result<()> {
        let mut framed = Framed::new(stream)?;
        loop {
            let request = framed.read()?;
            framed.write(&Frame::new(response::SUCCESS).answering(&request))?;
        }
    };
    // Every connection ends with an error when its sender closes it.
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(answer(stream))));
    Ok(address)
}

/// As [`load::send`], on one connection.
fn send(address: &str, workload: &Workload) -> anyhow::Result<Stats> {
    let (mut framed, body) =
        (Framed::new(TcpStream::connect(address)?)?, Bytes::from(vec![0x5a; workload.size]));
    let measured_from = Instant::now() + workload.duration / 4;
    let (mut sent_at, mut latencies) = (vec![Instant::now(); workload.in_flight], Latencies::new()?);
    (0..workload.in_flight).try_for_each(|slot| framed.write(&message(slot as i32, &body)))?;
    loop {
        let (answer, now) = (framed.read()?, Instant::now());
        ensure!(answer.code == response::SUCCESS, "refused: {} {}", answer.code, answer.remark);
        if now > measured_from + workload.duration {
            return Ok(latencies.stats(1, workload.duration));
        }
        let before =
            std::mem::replace(sent_at.get_mut(answer.opaque as usize).context("unknown opaque")?, now);
        if before >= measured_from {
            latencies.record(now - before)?;
        }
        framed.write(&message(answer.opaque, &body))?;
    }
}

/// A send with the fields and the JSON header of the Java client.
fn message(opaque: i32, body: &Bytes) -> Frame {
    let mut frame = Frame { opaque, ..Frame::new(request::SEND_MESSAGE_V2) };
    let values = ["bench", "bench", "TBW102", "4", "0", "1700000000000", "0", "0", "false", "false"];
    ["a", "b", "c", "d", "f", "g", "h", "j", "k", "m"]
        .iter()
        .zip(values)
        .for_each(|(name, value)| frame.fields.push(name, value));
    frame
        .with("e", opaque % 8)
        .with("i", format_args!("UNIQ_KEY\u{1}{:032X}\u{2}WAIT\u{1}true", rand::random::<u128>()))
        .with_body(body.clone())
}
