//! Client of CloudFormation. Its calls only begin an operation; the events tell how it goes on.

use std::collections::BTreeMap;

use aws_config::SdkConfig;
use aws_sdk_cloudformation::Client;
use aws_sdk_cloudformation::types::{self, Capability, Parameter, TemplateStage};

use crate::error::{CloudError, translate};

const STACK_TYPE: &str = "AWS::CloudFormation::Stack";

#[derive(Debug, Clone)]
pub struct Stacks {
    client: Client,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stack {
    /// Also finds the stack after its deletion.
    pub id: String,
    /// E.g. `UPDATE_COMPLETE`.
    pub status: String,
    /// A secret one has the value `****`.
    pub parameters: BTreeMap<String, String>,
    pub outputs: BTreeMap<String, String>,
}

impl Stack {
    pub fn is_busy(&self) -> bool {
        self.status.ends_with("_IN_PROGRESS")
    }

    /// Whether an update or its rollback is in its last phase, which only deletes resources.
    pub fn is_cleaning_up(&self) -> bool {
        self.status.ends_with("_CLEANUP_IN_PROGRESS")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackEvent {
    /// The resource's name in the template; `None`: the stack itself.
    pub resource: Option<String>,
    /// E.g. `CREATE_FAILED`.
    pub status: String,
    pub reason: String,
}

impl Stacks {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        Self { client: Client::new(config) }
    }

    /// The stack with this name or id; `None`: there is none.
    pub async fn describe(&self, name: &str) -> Result<Option<Stack>, CloudError> {
        let answer = self.client.describe_stacks().stack_name(name).send().await;
        match answer.map_err(|e| translate("DescribeStacks", e)) {
            Err(CloudError::NotFound { .. }) => Ok(None),
            answer => Ok(answer?.stacks().first().map(read_stack)),
        }
    }

    /// The template as it was sent.
    pub async fn template(&self, name: &str) -> Result<String, CloudError> {
        let call = self.client.get_template().stack_name(name);
        let answer = call.template_stage(TemplateStage::Original).send().await;
        Ok(answer.map_err(|e| translate("GetTemplate", e))?.template_body.unwrap_or_default())
    }

    /// Creates a stack with the defaults of all parameters. The template may have 51,200 bytes.
    pub async fn create(&self, name: &str, template: &str) -> Result<(), CloudError> {
        let call = self.client.create_stack().stack_name(name).template_body(template);
        let answer = call.capabilities(Capability::CapabilityIam).send().await;
        answer.map(drop).map_err(|e| translate("CreateStack", e))
    }

    /// Returns false if nothing differs. A parameter that is `None` keeps its value, and one that
    /// is absent gets its default. Without a `template_url` in S3, the stack keeps its template.
    pub async fn update(
        &self,
        name: &str,
        template_url: Option<&str>,
        parameters: BTreeMap<String, Option<String>>,
    ) -> Result<bool, CloudError> {
        let parameters = parameters.into_iter().map(|(key, value)| {
            let parameter = Parameter::builder().parameter_key(key);
            parameter.use_previous_value(value.is_none()).set_parameter_value(value).build()
        });
        let call = self.client.update_stack().stack_name(name);
        let call = match template_url {
            Some(url) => call.template_url(url),
            None => call.use_previous_template(true),
        };
        let call = call.set_parameters(Some(parameters.collect()));
        let answer = call.capabilities(Capability::CapabilityIam).send().await;
        match answer.map_err(|e| translate("UpdateStack", e)) {
            // Only the message distinguishes this from other validation errors.
            Err(error) if error.to_string().contains("No updates are to be performed") => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    pub async fn delete(&self, name: &str) -> Result<(), CloudError> {
        let answer = self.client.delete_stack().stack_name(name).send().await;
        answer.map(drop).map_err(|e| translate("DeleteStack", e))
    }

    /// The events of the latest operation and of its rollback, the oldest first.
    pub async fn events(&self, name: &str) -> Result<Vec<StackEvent>, CloudError> {
        let call = self.client.describe_stack_events().stack_name(name);
        let mut newest_first = call.into_paginator().items().send();
        let mut events = Vec::new();
        while let Some(raw) = newest_first.next().await {
            let event = read_event(&raw.map_err(|e| translate("DescribeStackEvents", e))?);
            let operation = event.status.strip_suffix("_IN_PROGRESS");
            if event.resource.is_none() && matches!(operation, Some("CREATE" | "UPDATE" | "DELETE"))
            {
                break;
            }
            events.push(event);
        }
        events.reverse();
        Ok(events)
    }
}

fn read_stack(raw: &types::Stack) -> Stack {
    let pair = |key: Option<&str>, value: Option<&str>| {
        Some((key?.to_owned(), value.unwrap_or_default().to_owned()))
    };
    let parameters = raw.parameters().iter();
    let outputs = raw.outputs().iter();
    Stack {
        id: raw.stack_id().unwrap_or_default().to_owned(),
        status: raw.stack_status().map_or("", |status| status.as_str()).to_owned(),
        parameters: parameters
            .filter_map(|p| pair(p.parameter_key(), p.parameter_value()))
            .collect(),
        outputs: outputs.filter_map(|o| pair(o.output_key(), o.output_value())).collect(),
    }
}

fn read_event(raw: &types::StackEvent) -> StackEvent {
    let is_resource = raw.resource_type() != Some(STACK_TYPE);
    StackEvent {
        resource: raw.logical_resource_id.clone().filter(|_| is_resource),
        status: raw.resource_status().map_or("", |status| status.as_str()).to_owned(),
        reason: raw.resource_status_reason().unwrap_or_default().to_owned(),
    }
}
