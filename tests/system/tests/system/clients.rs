//! Clients that know only the exports of `vpctl dev env`.

use std::{fs, net::TcpStream, process::Command};

use anyhow::ensure;
use nix::sys::signal::{Signal, killpg};
use vp_jobs::JobId;
use vp_system_tests::{barrier::Barrier, region::sample, wait_until};
use vp_testkit::components;
use vp_testkit::program::Program;

use crate::{JOB_LIMIT, run_scenario};

/// `web/tests/region.test.ts` moves the web app's instances meanwhile.
#[test]
#[ignore = "needs a region: run make e2e"]
fn a_person_uploads_a_video_in_the_web_app_and_plays_it() -> anyhow::Result<()> {
    run_scenario(|region| {
        let barrier = Barrier::close(region)?.hand_over()?;
        region.run_browser_test("tests/region.test.ts", &[("VP_BARRIER", &barrier)])
    })
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn another_site_uploads_imports_and_embeds_videos_and_a_stream() -> anyhow::Result<()> {
    run_scenario(|region| {
        vp_system_tests::batches::check_import(region)?;
        region.run_browser_test("tests/application.test.ts", &[])
    })
}

const APPLICATION: &str = r#"
from pyspark.sql import SparkSession
spark = SparkSession.builder.getOrCreate()
numbers = spark.sparkContext.parallelize(range(1000), 4)
print("sum", numbers.map(lambda number: number * number).sum())
"#;

/// Another Spark application must finish while the driver runs. It gets the core of a
/// worker that the job cannot use.
#[test]
#[ignore = "needs a region: run make e2e"]
fn another_application_runs_on_the_clusters_spark() -> anyhow::Result<()> {
    run_scenario(|region| {
        let master =
            region.instance(&region.holder("spark-master-1")?)?.address.unwrap_or_default();
        let listens = |port| TcpStream::connect((master.as_str(), port)).is_ok();
        ensure!(listens(7077) && !listens(6066), "the master accepts submissions by REST");
        let spark = components().join("spark");
        let directory = region.scratch();
        fs::write(directory.join("application.py"), APPLICATION)?;
        let masters = region.env("SPARK_MASTER_URL")?;
        let submit = || {
            let mut submit = Command::new("timeout");
            submit
                .arg("120")
                .arg(spark.join("home/bin/spark-submit"))
                .args(["--master", &masters])
                .arg(directory.join("application.py"))
                .env("SPARK_LOCAL_IP", "127.0.0.1")
                .env("JDK_JAVA_OPTIONS", format!("-Djava.io.tmpdir={}", directory.display()))
                // The workers' Python must be the driver's.
                .env("PYSPARK_PYTHON", spark.join("bin/python"));
            submit
        };
        let output = region.run_client(&mut submit())?;
        ensure!(output == "sum 332833500", "{output}");

        let log = directory.join("without-secret.log");
        let client = Program::start(submit(), &log)?;
        let refused =
            wait_until("the master refuses a client without the secret", JOB_LIMIT, || {
                Ok(fs::read_to_string(&log)?.contains("Expected SaslMessage").then_some(()))
            });
        // `timeout` leads a process group, with the JVM and Python.
        killpg(client.pid(), Signal::SIGKILL)?;
        refused
    })
}

const UPLOAD: &str = r#"
import boto3, os, sys
s3, ec2 = boto3.client("s3"), boto3.client("ec2")
filters = [{"Name": "instance-state-name", "Values": ["running"]}]
running = ec2.describe_instances(Filters=filters)["Reservations"]
assert sum(len(one["Instances"]) for one in running) == 10, running
key, path = sys.argv[1:]
with open(path, "rb") as body:
    answer = s3.put_object(Bucket=os.environ["VP_UPLOADS_BUCKET"], Key=key, Body=body,
                           Metadata={"vp-recipe": "contact-sheet"})
print(answer["ETag"].strip('"'))
"#;

/// boto3 uploads a video. Then the events of the upload and of the result come again, and no object
/// of the job changes.
#[test]
#[ignore = "needs a region: run make e2e"]
fn any_s3_client_makes_a_job_and_only_one() -> anyhow::Result<()> {
    run_scenario(|region| {
        let key = "ein Video/Grüße + 100 % #1?.mp4";
        let upload = || {
            let mut python = Command::new(components().join("moto/bin/python"));
            python.args(["-c", UPLOAD, key]).arg(sample("clip-10s.mp4")).env_clear();
            region.run_client(&mut python)
        };
        let job = JobId::from_upload(&region.bucket("uploads"), key, &upload()?, "contact-sheet");
        let outputs = region.wait_job(job.as_str(), JOB_LIMIT)?;
        ensure!(outputs.keys().eq(["contact-sheet.jpg"]), "{outputs:?}");

        let store = region.store();
        let bucket = region.bucket("results");
        let result = format!("jobs/{job}/result.json");
        let objects = || -> anyhow::Result<Vec<_>> {
            let mut listed = region.block_on(store.list(&bucket, ""))?;
            // `register` writes its empty markers again.
            listed
                .retain(|one| one.key.contains(job.as_str()) && one.key != result && one.size > 0);
            Ok(listed)
        };
        let closed = wait_until("the working files are deleted", JOB_LIMIT, || {
            let now = objects()?;
            Ok(now.iter().all(|one| !one.key.starts_with("work/")).then_some(now))
        })?;
        // How often each Lambda has handled an event of this job.
        let handled = || {
            ["register", "ingest", "publish"].map(|lambda| {
                let log =
                    fs::read_to_string(region.state().join(format!("lambda/logs/{lambda}.log")));
                log.unwrap_or_default().lines().filter(|line| line.contains(job.as_str())).count()
            })
        };
        let before = wait_until("publish has logged the end", JOB_LIMIT, || {
            Ok(Some(handled()).filter(|counts| !counts.contains(&0)))
        })?;
        upload()?;
        let (bytes, _) = region.block_on(store.get(&bucket, &result))?;
        region.block_on(store.put(&bucket, &result, bytes, "application/json"))?;
        wait_until(
            "register, ingest and publish have processed the events again",
            JOB_LIMIT,
            || Ok(handled().iter().zip(before).all(|(now, before)| *now > before).then_some(())),
        )?;
        let now = objects()?;
        ensure!(now == closed, "{closed:?} became {now:?}");
        Ok(())
    })
}
