//! The node groups of a region, through the clients that the leader and vpctl use.

use vp_aws::Session;
use vp_aws::autoscaling::{Groups, InstanceLifecycle};
use vp_aws::ec2::Launch;
use vp_deploy::ClusterStack;
use vp_localcloud::region::Region;

use crate::fixture::{Fixture, until};

async fn client(fixture: &Fixture) -> Groups {
    Groups::new(Session::load(fixture.region.record().endpoints()).await.shared())
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_a_node_leaves_through_the_hook_and_a_second_up_keeps_the_size() {
    let fixture = Fixture::up(2).await;
    let groups = client(&fixture).await;
    let names = &fixture.region.record().names().core_groups();
    let sizes = async || {
        let found = groups.describe(names).await.unwrap();
        found.iter().map(|one| (one.desired, one.max_size, one.instances.len())).collect::<Vec<_>>()
    };
    assert_eq!(sizes().await, [(1, 2, 1), (1, 2, 1), (0, 1, 0)]);
    let name = &names[0];
    let first = async || groups.describe(&names[..1]).await.unwrap().remove(0);
    let node = first().await.instances.remove(0);
    assert!(node.protected && !first().await.launch_suspended);
    assert_eq!(groups.last_error(name).await.unwrap(), None);

    groups.protect(name, std::slice::from_ref(&node.id)).await.unwrap();
    groups.set_capacity(name, 0, 1).await.unwrap();
    assert_eq!(first().await.instances[0].lifecycle, InstanceLifecycle::InService);
    groups.terminate_in_group(&node.id).await.unwrap();
    assert_eq!(first().await.instances[0].lifecycle, InstanceLifecycle::TerminatingWait);
    assert_eq!(fixture.state_of(&node.id).await, "running");
    for _ in 0..2 {
        groups.complete_termination(name, &node.id).await.unwrap();
    }
    until("the node is gone", async || first().await.instances.is_empty().then_some(())).await;
    Region::up(&fixture.options, &mut |_| ()).await.unwrap();
    assert_eq!(sizes().await, [(0, 1, 0), (1, 2, 1), (0, 1, 0)]);
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_another_type_and_image_boot_after_a_change_of_the_stack() {
    let fixture = Fixture::up(0).await;
    let compute = &fixture.compute;
    let name = &fixture.region.record().names().workers_group();
    let large = compute.instance_type("m5.xlarge").await.unwrap().unwrap();
    assert_eq!((large.vcpus, large.memory_mib), (4, 16_384));
    assert_eq!(compute.instance_type("t9.huge").await.unwrap(), None);
    let image = compute.ensure_image("second", None).await.unwrap();
    let architecture = compute.describe_image(&image).await.unwrap().unwrap().architecture;
    assert!(large.architectures.contains(&architecture), "{architecture}");
    for unknown in ["ami-00000000000000000", "nonsense"] {
        assert_eq!(compute.describe_image(unknown).await.unwrap(), None);
    }

    assert_eq!(compute.launch_template(name, "$Latest").await.unwrap().instance_type, "t3.small");
    let wanted = Launch { instance_type: "m5.xlarge".to_owned(), image };
    let session = Session::load(fixture.region.record().endpoints()).await;
    let stack = ClusterStack::new(&fixture.options.name, &session);
    let missing = Launch { image: "ami-00000000000000000".to_owned(), ..wanted.clone() };
    let refused = stack.set_launch("workers", &missing, &mut |_| ()).await.unwrap_err().to_string();
    assert!(refused.contains(": WorkersGroup: "), "{refused}");
    let outcome = stack.follow(&mut |_| ()).await.unwrap_err().to_string();
    assert!(outcome.contains("ROLLBACK_COMPLETE: WorkersGroup: "), "{outcome}");
    stack.set_launch("workers", &wanted, &mut |_| ()).await.unwrap();
    Region::up(&fixture.options, &mut |_| ()).await.unwrap();
    assert_eq!(compute.launch_template(name, "$Latest").await.unwrap(), wanted);
    client(&fixture).await.set_capacity(name, 1, 2).await.unwrap();
    let booted = compute.describe_instance(&fixture.booted(1).await[0].id).await.unwrap();
    assert_eq!(Launch { instance_type: booted.kind, image: booted.image }, wanted);
}
