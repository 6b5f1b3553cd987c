//! The names and filters in calls. A namespace becomes a prefix: `namespace%name`.

use std::borrow::Cow;

use mainstay_messaging::{GroupName, TopicName};
use mainstay_proto::rocketmq::{Code, FilterExpression, FilterType, Resource};
use mainstay_service::{Filters, MessageFilter, TagSyntax, wire};

use crate::GrpcApi;
use crate::rejection::{Checked, Rejection};

/// The name with its namespace, not validated. Empty if the resource is missing.
pub(crate) fn full_name(resource: Option<&Resource>) -> Cow<'_, str> {
    match resource {
        None => Cow::Borrowed(""),
        Some(Resource { resource_namespace, name }) if resource_namespace.is_empty() => Cow::Borrowed(name),
        Some(Resource { resource_namespace, name }) => Cow::Owned(format!("{resource_namespace}%{name}")),
    }
}

/// # Errors
/// `ILLEGAL_TOPIC` with the reason.
pub(crate) fn topic(resource: Option<&Resource>) -> Checked<TopicName> {
    Ok(wire::topic_name(&full_name(resource))?)
}

/// # Errors
/// `ILLEGAL_CONSUMER_GROUP` with the reason.
pub(crate) fn group(resource: Option<&Resource>) -> Checked<GroupName> {
    Ok(wire::group_name(&full_name(resource))?)
}

/// The consumer group and the topic of a call with receipt handles, whether or not they exist.
pub(crate) fn subscription(
    api: &GrpcApi,
    group: Option<&Resource>,
    topic: Option<&Resource>,
) -> Checked<(GroupName, TopicName)> {
    let topic = api.service.catalog.topic_name(&full_name(topic))?;
    Ok((api.service.catalog.group_name(&full_name(group))?, topic))
}

/// A call without a filter asks for all messages.
pub(crate) fn parse_filter(
    filters: &Filters,
    expression: Option<&FilterExpression>,
) -> Checked<MessageFilter> {
    let Some(FilterExpression { r#type, expression }) = expression else { return Ok(MessageFilter::ALL) };
    match FilterType::try_from(*r#type) {
        Ok(FilterType::Tag | FilterType::Unspecified) => {
            Ok(Filters::parse_tags(expression, TagSyntax::Strict)?)
        }
        Ok(FilterType::Sql) => Ok(MessageFilter::Sql(filters.parse_sql(expression)?)),
        Err(unknown) => Err(Rejection::new(
            Code::IllegalFilterExpression,
            format!("filter_expression type is unknown: {unknown}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resource(name: &str) -> Resource {
        Resource { resource_namespace: String::new(), name: name.to_owned() }
    }

    #[test]
    fn illegal_names_are_refused_with_the_code_of_their_field() {
        for name in ["", "  ", "dot.ted", "TBW102", "rmq_sys_wheel", &"t".repeat(128)] {
            let rejection = topic(Some(&resource(name))).unwrap_err();
            assert_eq!(rejection.code, Code::IllegalTopic);
            assert!(rejection.message.starts_with("topic "), "{rejection}");
        }
        for name in ["", "new\nline", "CID_RMQ_SYS_X", &"g".repeat(121)] {
            let rejection = group(Some(&resource(name))).unwrap_err();
            assert_eq!(rejection.code, Code::IllegalConsumerGroup);
            assert!(rejection.message.starts_with("consumer group "), "{rejection}");
        }
        assert_eq!(topic(None).unwrap_err().code, Code::IllegalTopic);
        assert_eq!(topic(Some(&resource(&"t".repeat(127)))).unwrap().as_str().len(), 127);
        assert_eq!(group(Some(&resource(&"g".repeat(120)))).unwrap().as_str().len(), 120);
    }

    #[test]
    fn a_missing_filter_and_an_unspecified_type_mean_tags() {
        let star = FilterExpression { r#type: FilterType::Unspecified as i32, expression: "*".to_owned() };
        for expression in [None, Some(&star)] {
            assert_eq!(parse_filter(&Filters::default(), expression), Ok(MessageFilter::ALL));
        }
    }

    #[test]
    fn a_namespace_is_a_prefix() {
        let namespaced = Resource { resource_namespace: "shop".to_owned(), name: "orders".to_owned() };
        assert_eq!(topic(Some(&namespaced)).unwrap().as_str(), "shop%orders");
    }
}
