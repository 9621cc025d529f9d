//! Renders templates. Equal contexts give equal bytes. An undefined name is an error, never an
//! empty string in a configuration file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Serde, Value};
use minijinja::{Environment, ErrorKind, UndefinedBehavior, context};
use serde::Serialize;
use vp_common::role::Role;
use vp_common::user_data::Buckets;

use crate::settings::{Aws, Node};

#[derive(Debug, thiserror::Error)]
#[error("cannot render {what}: {reason}")]
pub struct RenderError {
    /// This is `command`, or the name of an environment variable or a file.
    pub what: String,
    /// This names the line and the cause.
    pub reason: String,
}

/// A placed slot of the cluster, as templates see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Member {
    pub name: String,
    pub index: u32,
    /// Its id in the role's own system.
    pub member_id: u32,
    pub address: String,
    pub zone: String,
    pub generation: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SlotContext {
    pub role: String,
    pub index: u32,
    /// This has the form `role-index`.
    pub name: String,
    /// The fencing token.
    pub generation: u64,
    /// Its id in the role's own system.
    pub member_id: u32,
}

/// Everything that templates can use (docs/reference/role.md), by the names of the fields.
#[derive(Debug, Clone, Serialize)]
pub struct Context {
    pub slot: SlotContext,
    pub node: Node,
    pub cluster: String,
    pub region: String,
    pub aws: Aws,
    pub buckets: Buckets,
    /// The directory of the rendered files.
    pub config_dir: PathBuf,
    /// This is on the volume if the role has one.
    pub data_dir: PathBuf,
    /// The directory for sockets and progress files.
    pub run_dir: PathBuf,
    pub log_dir: PathBuf,
    pub temp_dir: PathBuf,
    /// The file with the names of every placed slot.
    pub hosts_file: PathBuf,
    /// Whether `/etc/hosts` is that file, as on a machine.
    #[serde(skip)]
    pub is_system_hosts_file: bool,
    /// The directory of Kafka, Spark and the others.
    pub components: PathBuf,
    pub image: PathBuf,
    /// The JVM. If the machine has none, a template that uses it is an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub java: Option<PathBuf>,
    /// The placed slots of each role of the catalogue.
    pub members: BTreeMap<String, Vec<Member>>,
    /// These come from the coordinator.
    pub params: BTreeMap<String, String>,
    /// The roles of the image, for [`pod`].
    #[serde(skip)]
    pub catalogue: Arc<BTreeMap<String, Role>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rendered {
    pub command: Vec<String>,
    /// The role's own variables.
    pub environment: BTreeMap<String, String>,
    /// The content of each file in the config directory, by name.
    pub files: BTreeMap<String, String>,
}

fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| minijinja::AutoEscape::None);

    let mut syntax = SyntaxConfig::builder();
    syntax.keep_trailing_newline(true).trim_blocks(true).lstrip_blocks(true);
    environment.set_syntax(syntax.build().expect("the default delimiters are valid"));

    // This stops endless recursion, and is more than any configuration needs.
    environment.set_recursion_limit(50);
    environment
}

pub fn check(template: &str) -> Result<(), String> {
    environment().template_from_str(template).map(drop).map_err(|error| describe(&error))
}

fn describe(error: &minijinja::Error) -> String {
    let line = error.line().map(|line| format!("line {line}: ")).unwrap_or_default();
    match error.detail() {
        Some(detail) => format!("{line}{}: {detail}", error.kind()),
        None => format!("{line}{}", error.kind()),
    }
}

/// With so few vCPUs, a JVM's optimising compiler and parallel collector cost more than they gain.
const SMALL_VCPUS: u32 = 2;

pub struct Renderer {
    environment: Environment<'static>,
    values: Value,
}

impl Renderer {
    pub fn new(context: &Context, ports: &BTreeMap<String, u16>) -> Self {
        // A JVM ignores TMPDIR. The second flag stops it from writing data for `jps` to /tmp, which
        // it would leave there when it is killed. The path is quoted, because it can contain
        // blanks.
        let mut java_flags = format!(
            "\"-Djava.io.tmpdir={}\" -XX:-UsePerfData \
             -Dsun.net.inetaddr.ttl=1 -Dsun.net.inetaddr.negative.ttl=0",
            context.temp_dir.display(),
        );
        // At its preferred address a class-data archive is shared and read on demand. At a random
        // one each JVM rewrites it, which costs about 100 MB of memory for Spark's.
        java_flags += " -XX:+UnlockDiagnosticVMOptions -XX:ArchiveRelocationMode=0";
        // Without these, Java warns at each start about the native code and `Unsafe` of libraries.
        java_flags += " --enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow";
        // This flag turns DNS off, which a machine needs for S3.
        if !context.is_system_hosts_file {
            java_flags += &format!(" \"-Djdk.net.hosts.file={}\"", context.hosts_file.display());
        }
        if context.node.vcpus <= SMALL_VCPUS {
            java_flags += " -XX:+UseSerialGC -XX:TieredStopAtLevel=1";
        }
        let values = context! {
            ports,
            java_flags,
            pod => Value::from_function({
                let context = context.clone();
                move |role: &str, index: u32| pod(&context, role, index)
            }),
            ..Value::from(Serde(context))
        };
        Self { environment: environment(), values }
    }

    /// Renders one text. `what` names it in errors.
    pub fn text(&self, what: &str, template: &str) -> Result<String, RenderError> {
        self.environment
            .render_str(template, &self.values)
            .map_err(|error| RenderError { what: what.to_owned(), reason: describe(&error) })
    }

    /// Renders the elements of a command. Leaves out an element whose template renders to nothing.
    fn command(&self, templates: &[String]) -> Result<Vec<String>, RenderError> {
        let mut command = Vec::new();
        for template in templates {
            let argument = self.text("command", template)?;
            if !argument.is_empty() || template.is_empty() {
                command.push(argument);
            }
        }
        Ok(command)
    }

    pub fn role(&self, role: &Role) -> Result<Rendered, RenderError> {
        let command = self.command(&role.command)?;
        let mut environment = BTreeMap::new();
        for (name, template) in &role.environment {
            let value = self.text(name, template)?;
            // An empty result is left out, because Java's SDK would use an empty endpoint.
            if !value.is_empty() || template.is_empty() {
                environment.insert(name.clone(), value);
            }
        }
        let mut files = BTreeMap::new();
        for (target, template) in &role.files {
            let body = role.templates.get(template).map_or("", String::as_str);
            files.insert(target.clone(), self.text(template, body)?);
        }
        Ok(Rendered { command, environment, files })
    }
}

/// Where a pod has the files of its role.
const POD_CONFIG: &str = "/etc/vp-role";

/// The template function `pod(role, index)` returns the command, environment, files, ports and
/// probes of a role as a container of Kubernetes needs them. So a role has one definition, wherever
/// it runs.
fn pod(context: &Context, role: &str, index: u32) -> Result<Value, minijinja::Error> {
    let invalid = |reason: String| minijinja::Error::new(ErrorKind::InvalidOperation, reason);
    let definition =
        context.catalogue.get(role).ok_or_else(|| invalid(format!("there is no role {role}")))?;
    let name = format!("{role}-{index}");
    let mut pod_context = Context {
        slot: SlotContext { role: role.to_owned(), index, name, generation: 0, member_id: index },
        config_dir: POD_CONFIG.into(),
        // Pods find each other through DNS.
        hosts_file: PathBuf::new(),
        ..context.clone()
    };
    pod_context.node.address = std::net::Ipv4Addr::UNSPECIFIED.into();
    // This endpoint differs between nodes. A pod reads it from `/etc/vp/environment` of its node.
    pod_context.aws.imds_endpoint.clear();
    let rendered = Renderer::new(&pod_context, &definition.ports)
        .role(definition)
        .map_err(|error| invalid(error.to_string()))?;
    Ok(context! {
        config_dir => POD_CONFIG,
        command => rendered.command,
        environment => rendered.environment,
        files => rendered.files,
        ports => Serde(&definition.ports),
        probe => Serde(&definition.probe),
        liveness => Serde(&definition.liveness),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn context() -> Context {
        let member = |index: u32| Member {
            name: format!("zookeeper-{index}"),
            index,
            member_id: index,
            address: format!("127.35.{index}.20"),
            zone: "us-east-1a".into(),
            generation: 7,
        };
        Context {
            slot: SlotContext {
                role: "kafka".into(),
                index: 2,
                name: "kafka-2".into(),
                generation: 9,
                member_id: 2,
            },
            node: Node {
                instance_id: "i-1".into(),
                address: [127, 35, 1, 20].into(),
                zone: "us-east-1a".into(),
                instance_type: "t3.small".into(),
                vcpus: 2,
                memory_mib: 2048,
            },
            cluster: "dev".into(),
            region: "us-east-1".into(),
            aws: Aws::default(),
            buckets: Buckets::default(),
            config_dir: "/c".into(),
            data_dir: "/d".into(),
            run_dir: "/r".into(),
            log_dir: "/l".into(),
            temp_dir: "/t".into(),
            hosts_file: "/h".into(),
            is_system_hosts_file: false,
            components: "/components".into(),
            image: "/image".into(),
            java: None,
            members: BTreeMap::from([
                ("zookeeper".into(), vec![member(1), member(2)]),
                ("kafka".into(), vec![]),
            ]),
            params: BTreeMap::from([("join".into(), "member".into())]),
            catalogue: Arc::default(),
        }
    }

    fn renderer() -> Renderer {
        Renderer::new(&context(), &BTreeMap::from([("client".to_owned(), 2181)]))
    }

    #[test]
    fn templates_see_members_ports_params_and_the_machine() {
        let text = "{% for m in members.zookeeper %}{{ m.name }}:{{ ports.client }}\
                    {{ ',' if not loop.last }}{% endfor %} {{ params.join }} \
                    {{ node.memory_mib // 4 }}m";
        assert_eq!(
            renderer().text("x", text).unwrap(),
            "zookeeper-1:2181,zookeeper-2:2181 member 512m"
        );
    }

    #[test]
    fn a_variable_that_renders_to_nothing_is_not_set() {
        let mut role: Role =
            vp_common::parse_yaml(include_str!("../../roles/web/role.yaml")).unwrap();
        role.environment.retain(|name, _| name.starts_with("AWS_"));
        let environment = renderer().role(&role).unwrap().environment;
        assert_eq!(Vec::from_iter(environment.keys()), ["AWS_REGION"]);
    }

    #[test]
    fn a_jvm_on_a_machine_keeps_dns() {
        for is_system_hosts_file in [false, true] {
            let context = Context { is_system_hosts_file, ..context() };
            let flags = Renderer::new(&context, &BTreeMap::new()).text("x", "{{ java_flags }}");
            assert_ne!(flags.unwrap().contains("hosts.file=/h"), is_system_hosts_file);
        }
    }

    #[test]
    fn an_undefined_name_is_an_error_with_its_line() {
        let error = renderer()
            .text("server.properties.j2", "a=1\nb={{ params.nothing }}\n")
            .unwrap_err()
            .to_string();
        assert!(error.contains("server.properties.j2") && error.contains("line 2"), "{error}");
    }

    #[test]
    fn an_argument_that_renders_to_nothing_is_left_out_and_an_empty_one_stays() {
        let templates = ["{{ '-x' if params.join == 'founder' else '' }}".into(), String::new()];
        assert_eq!(renderer().command(&templates).unwrap(), [""]);
    }
}
