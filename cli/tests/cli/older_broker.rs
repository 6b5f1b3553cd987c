//! Commands against a broker that ignores the fields which it does not know.

use std::convert::Infallible;
use std::future::ready;

use mainstay_proto::control::{
    ChangeUserResponse, ConsumerGroup, CreateTopicResponse, DescribeUserResponse, ListConsumerGroupsResponse,
    ListTopicsResponse, Topic, TopicType, User,
};
use tokio::net::TcpListener;
use tokio::task::block_in_place;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::Grpc;
use tonic::transport::Server;
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::server::mainstay;

async fn respond<A: prost::Message + Clone + 'static>(request: Request<Body>, answer: A) -> Response<Body> {
    let method = service_fn(|_| ready(Ok::<_, Status>(tonic::Response::new(answer.clone()))));
    Grpc::new(ProstCodec::<A, ()>::default()).unary(method, request).await
}

/// Accepts every change, and has a topic, a consumer group and a user `x` without the newer settings.
async fn older_broker(request: Request<Body>) -> Result<Response<Body>, Infallible> {
    let name = "x".to_owned();
    Ok(match request.uri().path().rsplit('/').next().unwrap() {
        // The three responses have the same encoding.
        "CreateTopic" | "CreateConsumerGroup" | "CreateUser" => {
            respond(request, CreateTopicResponse { created: true }).await
        }
        "ListTopics" => {
            let topic = Topic { name, r#type: TopicType::Normal.into(), queues: 8, ..Topic::default() };
            respond(request, ListTopicsResponse { topics: vec![topic] }).await
        }
        "ListConsumerGroups" => {
            let groups = vec![ConsumerGroup { name, ..ConsumerGroup::default() }];
            respond(request, ListConsumerGroupsResponse { groups }).await
        }
        "DescribeUser" => {
            respond(request, DescribeUserResponse { user: Some(User { name, ..User::default() }) }).await
        }
        "ChangeUser" => {
            respond(request, ChangeUserResponse { user: Some(User { name, ..User::default() }) }).await
        }
        "ResendDeadLetters" => Status::aborted("all dead letters are resent").into_http(),
        _ => Status::unimplemented("").into_http(),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ignored_setting_is_no_success() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(
        Server::builder().serve_with_incoming(service_fn(older_broker), TcpListenerStream::new(listener)),
    );
    let run = |line: &str| {
        let mut command = mainstay(&line.split(' ').collect::<Vec<_>>());
        block_in_place(|| command.args(["--admin-endpoint", &address]).output().unwrap())
    };
    for line in ["topic create x --permission read-write", "group create x", "user change x --admin"] {
        assert!(run(line).status.success(), "{line}");
    }
    for (line, words) in [
        ("topic create x --retention-time 1h", "older version has ignored"),
        ("group create x --broadcasting rejected", "older version has ignored"),
        ("user change x --max-topics 1", "older version has ignored"),
        ("user create x --max-topics 1", "secret key, shown only this once"),
        ("topic update x --queues 9", "the broker is older"),
        ("dlq resend x --offset 1", "nothing was resent"),
        ("dlq resend x --per-second 1", "nothing was resent"),
    ] {
        let output = run(line);
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && text.contains(words), "{line}: {text}");
    }
}
