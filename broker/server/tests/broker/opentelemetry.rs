//! The broker program exports spans of a message's path to the OpenTelemetry collector that the environment configures.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use mainstay_proto::rocketmq::{Code, SendMessageRequest};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::client::{Client, LONG, code, final_code, message, polling};
use crate::support::{TIMEOUT, soon};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

struct Collector {
    spans: mpsc::UnboundedSender<Span>,
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes = request.into_inner().resource_spans.into_iter().flat_map(|spans| spans.scope_spans);
        for span in scopes.flat_map(|scope| scope.spans) {
            let _ = self.spans.send(span);
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts the program, and reads the client port from its first line.
async fn start(collector: SocketAddr, data: &std::path::Path) -> (Program, u16) {
    let any = "127.0.0.1:0";
    let mut child = Command::new(env!("CARGO_BIN_EXE_mainstay-broker"))
        .args(["dev", "--listen", any, "--internal", any, "--http", any, "--data"])
        .arg(data)
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{collector}"))
        .env("OTEL_BSP_SCHEDULE_DELAY", "50")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let stdout = child.stdout.take().unwrap();
    let program = Program(child);
    let first = tokio::task::spawn_blocking(move || BufReader::new(stdout).lines().next().unwrap().unwrap());
    let line = tokio::time::timeout(TIMEOUT, first).await.unwrap().unwrap();
    let port = line.split("127.0.0.1:").nth(1).unwrap();
    (program, port.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_log_writes_are_spans_of_the_callers_trace() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, mut spans) = mpsc::unbounded_channel();
    let service = TraceServiceServer::new(Collector { spans: sender });
    tokio::spawn(
        Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)),
    );
    let data = tempfile::tempdir().unwrap();
    let (_program, port) = start(address, data.path()).await;

    let client = Client::plain(port);
    let mut sent = message("orders", "0101", "body");
    sent.system_properties.as_mut().unwrap().trace_context = Some(format!("00-{TRACE}-{PARENT}-01"));
    let send = async || {
        let mut request = client.request(SendMessageRequest { messages: vec![sent.clone()] });
        request.metadata_mut().insert("traceparent", format!("00-{TRACE}-{PARENT}-01").parse().unwrap());
        code(&client.grpc.clone().send_message(request).await.unwrap().into_inner().status)
    };
    assert_eq!(final_code(send).await, Code::Ok);
    let received = client.consume_many(polling("billing", "orders", LONG), 1).await;
    let kept = received[0].system_properties.as_ref().unwrap().trace_context.clone();
    assert_eq!(kept, Some(format!("00-{TRACE}-{PARENT}-01")), "kept on the message");

    let (mut found, deadline) = (Vec::<Span>::new(), soon());
    let (send, log) = loop {
        let span = tokio::time::timeout_at(deadline.into(), spans.recv()).await;
        found.push(span.expect("spans of the send, its log write and the receive call").unwrap());
        let named = |name: &'static str| found.iter().filter(move |span| span.name == name);
        // A send that was repeated has several spans.
        let with_log = |send: &Span| named("log").find(|log| log.parent_span_id == send.span_id);
        let pair = named("SendMessage").find_map(|send| Some((send, with_log(send)?)));
        if let Some((send, log)) = pair.filter(|_| named("ReceiveMessage").next().is_some()) {
            break (send.clone(), log.clone());
        }
    };
    assert_eq!((hex(&send.trace_id), hex(&send.parent_span_id)), (TRACE.to_owned(), PARENT.to_owned()));
    assert_eq!(send.links.iter().map(|link| hex(&link.trace_id)).collect::<Vec<_>>(), [TRACE]);
    assert_eq!(log.trace_id, send.trace_id);
    assert!(log.end_time_unix_nano >= log.start_time_unix_nano);
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
