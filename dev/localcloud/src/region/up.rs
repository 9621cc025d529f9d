//! Starts a region step by step. Every step first checks what exists, so that running it again
//! repairs what is missing and changes nothing else.

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use serde::{Serialize, de::DeserializeOwned};
use tokio::process::Command;
use vp_aws::Session;
use vp_deploy::Deployment;

use super::down::orphans;
use super::error::RegionError;
use super::handle::Region;
use super::options::{UpOptions, new_record};
use super::progress::{Progress, Report, Step};
use super::record::{MARK, Record};
use super::services::{
    self, CONTROL_API, CONTROL_API_PORT, INSTANCE_MANAGER, LAMBDA, LAMBDA_PORT, LOAD_BALANCER,
    LOAD_BALANCER_PORT, RESOLVER, Ready, S3, S3_DELAY, S3_PORT, Service, UNDELAYED_S3_PORT,
};
use super::{checks, deploy, env, lock, restart};
use crate::instance_manager::config::Config as InstanceManagerConfig;
use crate::instance_manager::launcher::DEFAULT_IMAGE;
use crate::instance_manager::machines;
use crate::lambda::config as lambda;
use crate::{balancer, process, read_json, s3_delay, write_json};

const DNS_PORT: u16 = 53;
/// The buckets keep versions if the state directory has this subdirectory.
const S3_VERSIONS: &str = "s3-versions";

/// The units of the disk for EC2 that mount volumes.
const VOLUME_UNITS: [&str; 2] =
    ["usr/lib/systemd/system/vp-volume@.service", "usr/lib/systemd/system/vp-role@.service.d"];

/// How long a service whose configuration has changed may take to stop.
const END: Duration = Duration::from_secs(3);

/// How long to wait for a concurrent `up`: its steps take seconds, on a busy machine a minute.
const PATIENCE: Duration = Duration::from_secs(120);

impl Region {
    /// Starts a region, or repairs it: steps that are already done change nothing. A region whose
    /// control API has ended gets a new cluster, and then needs [`Self::resume_jobs`].
    ///
    /// # Errors
    /// `Unready`, `Invalid` and `Spec` before anything is started; otherwise the failed step.
    /// Running it again continues from there.
    pub async fn up(options: &UpOptions, progress: Report<'_>) -> Result<Self, RegionError> {
        let step = Step::begin(progress, "checks");
        checks::options(options)?;
        let spec = super::spec::spec(options)?;
        super::landlock::check_options(options)?;
        checks::machine(options)?;
        checks::spec(options, &spec).await?;
        let recipes = vp_jobs::recipe::read_directory(&options.sources.join("pipeline/recipes"))
            .map_err(|error| RegionError::Invalid(error.to_string()))?;
        let state = options.state.clone();
        if !Record::is_ours(&state) {
            return Err(RegionError::Foreign(state));
        }
        let Some(lock) = lock::take(&state, PATIENCE, progress).await? else {
            return Err(RegionError::Invalid(format!(
                "another vpctl is working on the region in {}: try again when it has finished",
                state.display()
            )));
        };
        let mut record = known(options).inspect_err(|_| {
            if lock.fresh {
                // Removes the new directory. This fails if it is no longer empty.
                let _ = std::fs::remove_dir(&state);
            }
        })?;
        step.done(progress, false);

        if Record::path(&state).exists() && !record.has_control_api() {
            record = restart::prepare(record, options, progress).await?;
        }
        options.remember_in(&mut record);

        if record.machines {
            let step = Step::begin(progress, "bridge");
            let changed = record
                .addresses()
                .make_bridge(&record.name)
                .await
                .context("the bridge cannot be made")?;
            step.done(progress, changed);
        }

        let step = Step::begin(progress, "state directory");
        directories(&state)
            .with_context(|| format!("making directories in {}", state.display()))?;
        // Other regions keep no versions, because their S3 would never free the disk space.
        if options.is_strict || options.is_empty {
            let mut private = std::fs::DirBuilder::new();
            private.recursive(true).mode(0o700);
            private.create(state.join(S3_VERSIONS)).context("making the directory for versions")?;
        }
        record.save(&state)?;
        write_json(
            &state.join("instance-manager.json"),
            &instance_manager_config(&record, options),
        )?;
        step.done(progress, lock.fresh);

        // One of our own binaries, which reads its configuration from `STATE/NAME.json`.
        let own = |name: &'static str, ready| {
            let mut command = command(&options.binaries.join("vp-localcloud"), &state);
            command.arg(name).arg(&state);
            Service { name, command, ready }
        };
        let mut wanted = vec![control_api(&record, options)];
        if options.lambda {
            let config = lambda_config(&record, options);
            write_json(&state.join("lambda.json"), &config)?;
            let mut service = own(LAMBDA, Ready::Listens(config.address));
            service.command.envs(env::for_aws(&record));
            wanted.push(service);
        }
        wanted.push(s3(&record, options));
        if let Some(delay_ms) = record.s3_delay_ms {
            let listen = record.service_address(S3_PORT);
            let server = record.service_address(UNDELAYED_S3_PORT);
            let config = s3_delay::Config { listen, server, delay_ms };
            reconfigure(&mut record, &state, S3_DELAY, &config).await?;
            wanted.push(own(S3_DELAY, Ready::Listens(config.listen)));
        }
        wanted.extend(resolver(&record, options).context("configuring the resolver")?);
        wanted.push(own(INSTANCE_MANAGER, Ready::Holds(state.join("instance-manager.lock"))));
        if options.coordinators {
            let config = balancer_config(&record, options);
            reconfigure(&mut record, &state, LOAD_BALANCER, &config).await?;
            wanted.push(own(
                LOAD_BALANCER,
                Ready::Listens(record.service_address(LOAD_BALANCER_PORT)),
            ));
        }
        for mut service in wanted {
            let step = Step::begin(progress, service.name);
            let lives = record.services.get(service.name).is_some_and(process::alive);
            if !lives {
                // An interrupted run may have started the service without recording it. It would
                // still use the port.
                for orphan in orphans(&state, service.name) {
                    process::kill(&orphan)
                        .await
                        .context("ending a service that was not recorded")?;
                }
                let started = services::start(&state, &mut service).await?;
                record.services.insert(service.name.to_owned(), started);
                record.save(&state)?;
            }
            step.done(progress, !lives);
        }

        let step = Step::begin(progress, "image");
        let image = state.join(DEFAULT_IMAGE);
        let mut changed = image_files(&image, options)
            .with_context(|| format!("making the image in {}", image.display()))?;
        changed |= options.machines.is_some() && image_layer(&image, &record, options).await?;
        step.done(progress, changed);
        if options.is_empty {
            return Ok(Region { record, state });
        }

        let deployment = Deployment::new(record.names(), &Session::load(record.endpoints()).await);
        let step = Step::begin(progress, "buckets and keys");
        let (trust, is_new) = deployment.prepare(&mut |_| ()).await?;
        record.redis_password = Some(trust.redis_password());
        record.kafka_password = Some(trust.sealing_key.derive_password("kafka_admin"));
        record.zookeeper_password = Some(trust.sealing_key.derive_password("zookeeper_admin"));
        record.save(&state)?;
        let shipping = deployment.cluster_store().ship_recipes(&recipes).await;
        if let Some(damage) = shipping.context("storing the recipes")? {
            progress(Progress::Damaged(damage));
        }
        step.done(progress, deploy::save_trust(&trust, &state)? || is_new);
        let step = Step::begin(progress, "stack");
        let settings = deploy::build_settings(&deployment, &record, options, spec).await?;
        step.done(progress, deployment.apply(&settings, &trust, &mut |_| ()).await?);
        deploy::prepare_batches(&deployment, &record)
            .await
            .context("creating the batch buckets")?;
        Ok(Region { record, state })
    }
}

/// Writes a service's configuration. If that has changed, it ends the service, so that it is
/// started again and its clients reconnect.
async fn reconfigure<Config: Serialize + DeserializeOwned + PartialEq>(
    record: &mut Record,
    state: &Path,
    service: &str,
    config: &Config,
) -> anyhow::Result<()> {
    let path = state.join(format!("{service}.json"));
    let is_unchanged = read_json(&path).is_ok_and(|old: Config| old == *config);
    if !is_unchanged && let Some(process) = record.services.remove(service) {
        process::end(&process, END).await.with_context(|| format!("ending {service}"))?;
    }
    write_json(&path, config)
}

/// The region's record, or a new one.
fn known(options: &UpOptions) -> Result<Record, RegionError> {
    match Record::load(&options.state) {
        Ok(record) => still_fits(&record, options).map(|()| record),
        Err(RegionError::Absent(_)) => Ok(new_record(options, checks::network(options)?)),
        Err(other) => Err(other),
    }
}

fn still_fits(record: &Record, options: &UpOptions) -> Result<(), RegionError> {
    let differs = |what: &str, is: &str, wanted: &str| {
        let state = options.state.display();
        Err(RegionError::Invalid(format!(
            "the region in {state} has {what} {is}, not {wanted}: \
             start another one with --region-name or --state-dir"
        )))
    };
    if record.name != options.name {
        return differs("name", &record.name, &options.name);
    }
    if record.machines != options.machines.is_some() {
        let kind = |machines| if machines { "machines" } else { "processes" };
        return differs("instances that are", kind(record.machines), kind(!record.machines));
    }
    if options.is_empty && record.redis_password.is_some() {
        return differs("an account that is", "in use", "empty");
    }
    if options.is_strict && !record.is_strict {
        return differs("rules that are", "lenient", "strict");
    }
    if options.s3_delay_ms.is_some() && record.s3_delay_ms.is_none() && record.has_control_api() {
        return differs("an S3 that is", "undelayed", "delayed");
    }
    if let Some(wanted) = options.aws_region.as_ref().filter(|name| **name != record.aws_region) {
        return differs("the AWS region", &record.aws_region, wanted);
    }
    match options.network {
        Some(number) if number != record.network && record.has_control_api() => {
            differs("network", &record.network.to_string(), &number.to_string())
        }
        _ => Ok(()),
    }
}

fn directories(state: &Path) -> std::io::Result<()> {
    std::fs::write(
        state.join(MARK),
        "A local region of vp keeps its state here; `vpctl dev down` removes all of it.\n",
    )?;
    let mut private = std::fs::DirBuilder::new();
    private.recursive(true).mode(0o700);
    ["logs", "tmp", "s3", "images", "instances", "volumes", "lambda"]
        .iter()
        .try_for_each(|directory| private.create(state.join(directory)))
}

/// The image's files, as links into the clone or the package: instances boot the latest build.
fn image_files(directory: &Path, options: &UpOptions) -> std::io::Result<bool> {
    std::fs::create_dir_all(directory)?;
    let mut changed = false;
    let files = [
        ("boot", options.image.join("boot")),
        ("bin", options.binaries.clone()),
        ("components", options.components.clone()),
        ("roles", options.roles.clone()),
        ("driver", options.sources.join("pipeline/driver")),
    ];
    for (name, target) in files {
        let link = directory.join(name);
        let target = std::path::absolute(target)?;
        if std::fs::read_link(&link).ok().as_ref() != Some(&target) {
            // Replaced by rename, so that an instance that boots now always finds a link.
            let fresh = directory.join(format!("{name}.new"));
            let _ = std::fs::remove_file(&fresh);
            symlink(&target, &fresh)?;
            std::fs::rename(&fresh, &link)?;
            changed = true;
        }
    }
    Ok(changed)
}

/// Creates the overlay's layer above the image's root file system: binaries, roles and units of
/// this clone, installed by `ami/install`. Created once, because running machines have it mounted.
async fn image_layer(
    directory: &Path,
    record: &Record,
    options: &UpOptions,
) -> anyhow::Result<bool> {
    let layer = directory.join(machines::LAYER);
    if layer.exists() {
        return Ok(false);
    }
    let fresh = directory.join("system.new");
    let mut install = Command::new(options.image.join("install"));
    crate::output_of(install.arg(&fresh).arg(&options.binaries)).await?;
    if record.is_strict {
        let mut copy = Command::new("cp");
        copy.current_dir(options.image.join("disk/root")).args(["--recursive", "--parents"]);
        crate::output_of(copy.args(VOLUME_UNITS).arg(&fresh)).await?;
    }
    std::fs::rename(&fresh, &layer).with_context(|| layer.display().to_string())?;
    Ok(true)
}

fn instance_manager_config(record: &Record, options: &UpOptions) -> InstanceManagerConfig {
    InstanceManagerConfig {
        machines: options.machines.clone(),
        network: record.network,
        name: record.name.clone(),
        aws_region: record.aws_region.clone(),
        endpoint_url: record.endpoint_url.clone(),
        is_strict: record.is_strict,
    }
}

fn lambda_config(record: &Record, options: &UpOptions) -> lambda::Config {
    let mut variables = base_environment(&options.state);
    variables.extend(env::for_aws(record));
    // Otherwise the SDK looks for these files in a home that a Lambda may not read.
    let no_file = |name| (name, "/dev/null".to_owned());
    variables.extend(["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].map(no_file));
    // Here no virtual machine is between a Lambda and the operator's files.
    variables.push(("VP_SANDBOX", "on".to_owned()));
    let mut environment: BTreeMap<_, _> =
        variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    environment.extend(std::env::vars().filter(|(name, _)| name.starts_with("VP_MAX_")));
    lambda::Config {
        address: record.service_address(LAMBDA_PORT),
        region: record.aws_region.clone(),
        binaries: options.binaries.clone(),
        environment,
        s3_log: format!("logs/{S3}.log").into(),
        sweep_every_ms: 10_000,
    }
}

/// Environment of every service: a path, a home and a directory for temporary files inside the
/// region, and no access to metadata outside this machine.
fn base_environment(state: &Path) -> Vec<(&'static str, String)> {
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/local/bin:/usr/bin:/bin".to_owned());
    let mut environment = vec![
        ("PATH", path),
        ("HOME", state.display().to_string()),
        ("TMPDIR", state.join("tmp").display().to_string()),
        ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
    ];
    for name in ["RUST_LOG", "RUST_BACKTRACE", "LANG", vp_sandbox::OPT_IN_VARIABLE] {
        environment.extend(std::env::var(name).ok().map(|value| (name, value)));
    }
    environment
}

fn command(program: &Path, state: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(base_environment(state));
    command
}

fn control_api(record: &Record, options: &UpOptions) -> Service {
    let mut command = command(&options.components.join("moto/bin/python"), &options.state);
    command.arg(options.launcher.join("launcher.py"));
    command.args(["--address", &record.addresses().services()]);
    command.args(["--port", &CONTROL_API_PORT.to_string()]);
    command.args(["--network", &record.network.to_string()]);
    command.args(["--s3", &record.s3_endpoint_url]);
    command.args(["--lambdas", &record.service_address(LAMBDA_PORT)]);
    command.args(["--balancer", &record.service_address(LOAD_BALANCER_PORT)]);
    command.env("AWS_DEFAULT_REGION", &record.aws_region).envs(env::for_aws(record));
    command.arg("--state").arg(&options.state).args(record.is_strict.then_some("--strict"));
    let ready = Ready::Listens(record.service_address(CONTROL_API_PORT));
    Service { name: CONTROL_API, command, ready }
}

fn s3(record: &Record, options: &UpOptions) -> Service {
    let port = if record.s3_delay_ms.is_some() { UNDELAYED_S3_PORT } else { S3_PORT };
    let address = record.service_address(port);
    let mut command = command(&options.components.join("bin/versitygw"), &options.state);
    command.env("ROOT_ACCESS_KEY", &record.access_key_id);
    command.env("ROOT_SECRET_KEY", &record.secret_access_key);
    command.args(["--port", &address, "--region", &record.aws_region]);
    if options.lambda {
        command.args(["--event-webhook-url", &format!("{}/events", record.lambda_endpoint_url)]);
    }
    if record.is_strict {
        // The control API serves it (dev/localcloud/aws/strict/s3.py). versitygw works in `s3/`.
        command.args(["--iam-standalone-endpoint", "../iam.sock"]);
    }
    command.arg("posix");
    let versions = options.state.join(S3_VERSIONS);
    if versions.is_dir() {
        command.arg("--versioning-dir").arg(versions);
    }
    command.arg(options.state.join("s3"));
    Service { name: S3, command, ready: Ready::Listens(address) }
}

/// In the place of the VPC's resolver. It knows only the name of S3.
fn resolver(record: &Record, options: &UpOptions) -> std::io::Result<Option<Service>> {
    let Some(name) = record.s3_name() else { return Ok(None) };
    let address = record.addresses().services();
    let file = options.state.join("Corefile");
    let zones = format!(
        "{name} {{\nbind {address}\nhosts /dev/null {{\n{address} {name}\n}}\n}}\n\
         . {{\nbind {address}\ntemplate ANY ANY {{\nrcode NXDOMAIN\n}}\n}}\n"
    );
    std::fs::write(&file, zones)?;
    let mut command = command(&options.components.join("bin/coredns"), &options.state);
    command.arg("-conf").arg(file);
    let ready = Ready::Listens(record.service_address(DNS_PORT));
    Ok(Some(Service { name: RESOLVER, command, ready }))
}

fn balancer_config(record: &Record, options: &UpOptions) -> balancer::Config {
    let page = record.service_address(LOAD_BALANCER_PORT);
    balancer::Config {
        listen: std::iter::once(page).chain(options.listen.clone()).collect(),
        s3_endpoint_url: record.s3_endpoint_url.clone(),
        control_api: record.endpoint_url.clone(),
        forwards: env::forwards(record),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_keeps_its_aws_region_and_refuses_another() {
        let options = |region: Option<&str>| UpOptions {
            aws_region: region.map(str::to_owned),
            ..UpOptions::new("dev", "state".into())
        };
        let record = new_record(&options(Some("eu-west-1")), 20);
        let fits = |region| still_fits(&record, &options(region)).is_ok();
        assert_eq!([None, Some("eu-west-1"), Some("us-east-1")].map(fits), [true, true, false]);
    }
}
