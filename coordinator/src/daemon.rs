//! Builds a coordinator from its settings and runs it. Every long-lived task is awaited; if one
//! ends unexpectedly, the process ends.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use futures::future::BoxFuture;
use sd_notify::NotifyState;
use tokio::{
    signal::unix::SignalKind,
    sync::{oneshot, watch},
    task::JoinSet,
    time::sleep,
};
use tracing::{error, info};
use vp_aws::{
    Endpoints, Session, autoscaling::Groups, ec2::Compute, s3::ObjectStore, secrets::Secrets,
};
use vp_cluster::MemberId;
use vp_common::ports::{COORDINATOR_PORT, ENROLMENT_PORT};
use vp_pki::SealingKey;
use vp_proto::v1::{
    agents_server::AgentsServer, coordinators_server::CoordinatorsServer,
    enrolment_server::EnrolmentServer, log_archive_server::LogArchiveServer,
    operators_server::OperatorsServer,
};

use crate::{
    alarms,
    api::{
        admission::Admission,
        agents::AgentsApi,
        audit::{AuditLog, Audited},
        coordinators::CoordinatorsApi,
        enrolment::EnrolmentApi,
        identity::Verifier,
        limits::{self, build_server},
        log_archive::LogArchiveApi,
        metrics::Metrics,
        operators::OperatorsApi,
    },
    bootstrap::{
        self, Bootstrap, InstanceInfo,
        disk::DataDirectory,
        join_client::LeaderJoinClient,
        record::{Bucket, ClusterRecord},
    },
    catalogue,
    controllers::{
        autoscaling::AutoScalingController,
        coordinator_instances::AwsInstances,
        divergence,
        ec2::Ec2Controller,
        history,
        kubernetes::KubernetesController,
        membership::{self, MembershipController},
        region,
        snapshots::Snapshots,
        status_record::StatusRecord,
        zookeeper::ZooKeeperController,
    },
    leader::{
        Leader,
        control::{self, ClusterReport, Control},
        doubts,
        role_files::RoleFiles,
    },
    log_archive::{self, Archive},
    raft::{
        self, Config, Node, NodeError,
        peers::{Network, StateHash},
    },
    settings::Settings,
    state_machine::{ClusterMachine, state_hash},
    trust::{self, Trust},
};

const SUPERSEDED: &str = "the cluster was restored as another incarnation: this one stops";

/// A coordinator that has its identity and whose Raft task runs. It serves nothing yet.
pub struct Member {
    pub leader: Arc<Leader>,
    pub trust: Arc<Trust>,
    /// Keys and passwords of roles are derived from it.
    pub sealing_key: SealingKey,
    pub network: Network,
    pub state_hash: StateHash,
    /// The record written when the cluster was founded.
    pub record: ClusterRecord,
    /// This ends with the Raft task.
    pub raft_ended: BoxFuture<'static, Result<(), NodeError>>,
}

impl Member {
    /// Waits until this instance has an identity, then opens its log.
    pub async fn start(
        settings: Settings,
        bucket: &Bucket,
        secrets: &Secrets,
    ) -> anyhow::Result<Self> {
        // This comes first, because the request for an identity needs a certificate of the cluster.
        let sealing_key = trust::sealing_key(secrets, &settings.user_data.cluster).await?;
        let trust = Arc::new(Trust::load(&bucket.store, &settings, &sealing_key).await?);
        let joining = LeaderJoinClient { settings: &settings, trust: &trust };
        let disk = DataDirectory(settings.data.clone());
        let identity = Bootstrap::new(bucket, &joining, &disk, &InstanceInfo::new(&settings))
            .acquire_identity(sleep)
            .await
            .context("this coordinator does not serve")?;
        let (machine, state, reached) = ClusterMachine::new();
        let config =
            Config { id: identity.member, ..Config::for_lease(settings.user_data.lease_ms) };
        let node = Node::new(config, disk.open_log(&identity)?, machine)
            .with_context(|| format!("opening the log in {}", settings.data.display()))?;
        let address = SocketAddr::from((settings.me.address, COORDINATOR_PORT));
        let network =
            Network::new(identity.cluster_id.clone(), identity.member, address, trust.clone());
        let (raft, raft_ended) = raft::start(node, network.outgoing());
        network.connect(raft.clone(), &identity.members);
        let leader = Arc::new(Leader::new(
            settings,
            identity.cluster_id,
            MemberId(identity.member),
            raft,
            state,
        ));
        Ok(Self {
            leader,
            trust,
            sealing_key,
            network,
            state_hash: state_hash::latest(reached),
            record: identity.record,
            raft_ended: Box::pin(raft_ended),
        })
    }
}

/// Runs the coordinator of this instance until it is asked to stop.
pub async fn run(settings: Settings) -> anyhow::Result<()> {
    let aws = &settings.user_data.aws;
    let endpoints = Endpoints {
        region: Some(aws.region.clone()),
        endpoint_url: aws.endpoint_url.clone(),
        s3_endpoint_url: aws.s3_endpoint_url.clone(),
        credentials: None,
    };
    // Enrolment has its own HTTP client. The thread that opened a connection also reads the
    // answers, and the enrolment thread is slow while unknown clients flood it.
    let enrolment = Compute::new(Session::load(endpoints.clone()).await.shared());
    let session = Session::load(endpoints).await;
    let bucket = Bucket {
        store: ObjectStore::new(&session),
        name: settings.user_data.buckets.cluster.clone(),
    };
    let archive = Archive { store: bucket.store.clone(), bucket: bucket.name.clone() };
    let shipper = archive.clone().start_shipper(&settings)?;

    let started = Member::start(settings, &bucket, &Secrets::new(session.shared())).await;
    if started.is_err() {
        // A coordinator that always fails here would otherwise end before its first batch.
        shipper.flush().await;
    }
    let member = started?;
    doubts::start_checks(&member.leader.checks, &member.leader.settings)
        .context("starting the checks")?;
    tokio::spawn(log_archive::ship_events(member.leader.clone(), shipper.clone()));
    let audit_shipper = shipper.clone();
    let audit_log = AuditLog::new(move |line| audit_shipper.add_audit(line));
    Box::pin(serve(member, bucket, archive, audit_log, &session, enrolment)).await?;

    // The instance may be shutting down. After an error, the next start ships the rest instead.
    shipper.flush().await;
    Ok(())
}

async fn serve(
    member: Member,
    bucket: Bucket,
    archive: Archive,
    audit_log: Arc<AuditLog>,
    session: &Session,
    enrolment: Compute,
) -> anyhow::Result<()> {
    let compute = Compute::new(session.shared());
    let groups = Groups::new(session.shared());
    let (report, latest_report) = watch::channel(ClusterReport::default());
    // The ports are opened first, so that nothing else has started if one is in use.
    let (server, enrolment) = open_servers(
        &member,
        archive,
        audit_log,
        compute.clone(),
        groups.clone(),
        enrolment,
        latest_report.clone(),
    )?;
    let Member { leader, trust, sealing_key, network, state_hash, record, mut raft_ended } = member;

    let password = sealing_key.derive_password("zookeeper_admin");
    let role_files =
        RoleFiles::new(catalogue::read(&leader.settings.roles)?, trust.clone(), sealing_key);
    let control = Control { leader: leader.clone(), role_files, report };
    let zookeeper = ZooKeeperController { leader: leader.clone(), password };
    let kubernetes = KubernetesController { leader: leader.clone(), trust: trust.clone() };
    let instances =
        AwsInstances { trust: trust.clone(), compute: compute.clone(), groups: groups.clone() };
    let membership = MembershipController { leader: leader.clone(), instances };
    let status = StatusRecord {
        leader: leader.clone(),
        report: latest_report.clone(),
        store: bucket.store.clone(),
        bucket: bucket.name.clone(),
    };
    let history = history::run(leader.clone(), bucket.store.clone(), bucket.name.clone());
    let snapshots = Snapshots {
        leader: leader.clone(),
        store: bucket.store.clone(),
        bucket: bucket.name.clone(),
    };
    let region =
        region::Aws { compute, groups, store: bucket.store.clone(), bucket: bucket.name.clone() };
    let region = Arc::new(region);
    let ec2 = Ec2Controller { leader: leader.clone(), region: region.clone() };
    let auto_scaling = AutoScalingController { leader: leader.clone(), region };
    let metrics = Metrics { leader: leader.clone(), report: latest_report };
    let alarms = alarms::run(leader.clone(), session.clone());
    let connections = membership::follow(network.clone(), leader.member, leader.state.clone());
    let raft = leader.raft.clone();
    let superseded = run_as_task(bootstrap::watch_for_restore(bucket, record, raft, sleep));
    tokio::pin!(superseded);

    let server = tokio::spawn(server);
    info!(address = %leader.settings.me.address, member = %leader.member, "coordinator serving");
    sd_notify::notify(&[NotifyState::Ready]).context("notifying systemd")?;
    let mut terminate = tokio::signal::unix::signal(SignalKind::terminate())?;
    let quarantined = tokio::select! {
        ended = server => {
            ended?.context("the gRPC server ended")?;
            bail!("the members' listener is closed");
        }
        ended = &mut raft_ended => return ended.context("the Raft task ended"),
        () = run_as_task(control.run()) => bail!("the control loop ended"),
        () = run_on_own_thread("enrolment", enrolment) => {
            bail!("the enrolment listener is closed")
        }
        () = run_as_task(notify_watchdog()) => bail!("the task that notifies systemd ended"),
        () = run_as_task(control::run_pause_detector(leader.clone())) => {
            bail!("the pause detector ended")
        }
        () = run_as_task(ec2.run()) => bail!("the EC2 controller ended"),
        () = run_as_task(auto_scaling.run()) => bail!("the Auto Scaling controller ended"),
        () = run_as_task(status.run()) => bail!("the task that writes the status ended"),
        () = run_as_task(history) => bail!("the task that records the history ended"),
        () = run_as_task(snapshots.run()) => bail!("the task that saves snapshots ended"),
        () = run_as_task(metrics.run()) => bail!("the metrics ended"),
        () = run_as_task(alarms) => bail!("the task that delivers alarms ended"),
        () = run_as_task(zookeeper.run()) => bail!("the ZooKeeper controller ended"),
        () = run_as_task(kubernetes.run()) => bail!("the Kubernetes controller ended"),
        () = run_as_task(membership.run(sleep)) => bail!("the membership controller ended"),
        () = &mut superseded => bail!("{SUPERSEDED}"),
        index = tokio::spawn(divergence::run(leader.clone(), trust, state_hash)) => {
            quarantine(&network, &leader.settings, index?)?;
            true
        }
        () = run_as_task(connections) => bail!("the task that follows the peers' addresses ended"),
        _ = terminate.recv() => false,
        _ = tokio::signal::ctrl_c() => false,
    };
    // Handing leadership over avoids an election, and a regular stop shortens the next start.
    leader.raft.step_down().await;
    leader.raft.stop();
    raft_ended.await.context("the Raft task ended")?;
    if quarantined {
        // It does not exit, because the boot script would start it again with the same result. It
        // still answers `Identify`.
        tokio::select! {
            _ = terminate.recv() => {}
            () = superseded => bail!("{SUPERSEDED}"),
        }
    }
    info!("stopped on request");
    Ok(())
}

/// Takes this member out of service after a majority has contradicted its state at `index`. It
/// reports this to callers, and refuses to serve at its next start.
fn quarantine(network: &Network, settings: &Settings, index: u64) -> anyhow::Result<()> {
    network.set_diverged(index);
    DataDirectory(settings.data.clone()).mark_diverged(index)?;
    error!(
        "this member's state differs from the majority's at the same index: \
         it stops serving, terminate its instance"
    );
    Ok(())
}

/// Opens both ports. The first future serves callers with a certificate, the second one enrolment.
fn open_servers(
    member: &Member,
    archive: Archive,
    audit_log: Arc<AuditLog>,
    compute: Compute,
    groups: Groups,
    enrolment_compute: Compute,
    report: watch::Receiver<ClusterReport>,
) -> anyhow::Result<(
    impl Future<Output = Result<(), tonic::transport::Error>> + use<>,
    impl Future<Output = ()> + use<>,
)> {
    let Member { leader, trust, network, state_hash, .. } = member;
    let members =
        trust.members(COORDINATOR_PORT, limits::MEMBERS).context("opening the members' port")?;
    let enrolment =
        trust.enrolment(ENROLMENT_PORT, limits::ENROLMENT).context("opening the enrolment port")?;
    let data = &leader.settings.user_data;
    let verifier = Verifier {
        cluster: data.cluster.clone(),
        groups: data.groups.iter().map(|group| group.name.clone()).collect(),
        compute: compute.clone(),
    };
    let agents = AgentsServer::new(AgentsApi::new(leader.clone(), verifier.clone()));
    let coordinators = CoordinatorsServer::new(CoordinatorsApi {
        leader: leader.clone(),
        verifier: verifier.clone(),
    });
    let operators = OperatorsServer::new(OperatorsApi::new(
        leader.clone(),
        trust.clone(),
        compute,
        groups,
        report,
    ));
    let verifier = Verifier { compute: enrolment_compute, ..verifier };
    let enrolments =
        EnrolmentServer::new(EnrolmentApi::new(leader.clone(), trust.clone(), verifier));
    let logs = LogArchiveServer::new(LogArchiveApi::new(archive));
    let server = build_server()
        .layer(tower::layer::layer_fn(move |service| Audited { service, log: audit_log.clone() }))
        .layer(tower::layer::layer_fn(Admission))
        .add_service(agents.max_decoding_message_size(limits::AGENT_MESSAGE_BYTES))
        .add_service(logs.max_decoding_message_size(vp_log_shipper::batch::MAX_BYTES))
        .add_service(coordinators.max_decoding_message_size(limits::ENROLL_MESSAGE_BYTES))
        .add_service(operators.max_decoding_message_size(limits::OPERATOR_MESSAGE_BYTES))
        .add_service(network.service(
            leader.raft.clone(),
            &leader.settings.instance_id,
            state_hash.clone(),
            leader.checks.clone(),
        ))
        .serve_with_incoming(members.incoming()?);
    let enrolling = build_server()
        .add_service(enrolments.max_decoding_message_size(limits::ENROLL_MESSAGE_BYTES))
        .serve_with_incoming(enrolment.incoming()?);
    let enrolling = async {
        if let Err(error) = enrolling.await {
            error!(%error, "the enrolment server ended");
        }
    };
    Ok((server, enrolling))
}

/// Notifies systemd's watchdog while the runtime runs its tasks. Without systemd it does nothing.
async fn notify_watchdog() {
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    loop {
        tick.tick().await;
        if let Err(error) = sd_notify::notify(&[NotifyState::Watchdog]) {
            tracing::debug!(%error, "cannot notify systemd");
        }
    }
}

/// Works like [`run_as_task`], but on its own thread with a lower priority, so that clients without
/// a certificate cannot delay the agents' heartbeats.
async fn run_on_own_thread(name: &str, task: impl Future<Output = ()> + Send + 'static) {
    // These are dropped when the caller stops waiting, or when the thread ends or panics.
    let (caller_guard, caller_gone) = oneshot::channel::<()>();
    let (thread_guard, ended) = oneshot::channel::<()>();
    let thread = move || {
        let _guard = thread_guard;
        vp_pki::lower_thread_priority();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime {
            Ok(runtime) => runtime.block_on(async {
                tokio::select! {
                    () = task => {}
                    _ = caller_gone => {}
                }
            }),
            Err(error) => error!(%error, "cannot create a runtime"),
        }
    };
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(thread);
    match thread {
        Ok(_) => drop(ended.await),
        Err(error) => error!(%error, "cannot start a thread"),
    }
    drop(caller_guard);
}

/// Runs a task and waits for its end; a panic counts as its end. If the caller is cancelled, so is
/// the task.
async fn run_as_task(task: impl Future<Output = ()> + Send + 'static) {
    let mut tasks = JoinSet::new();
    tasks.spawn(task);
    tasks.join_next().await;
}
