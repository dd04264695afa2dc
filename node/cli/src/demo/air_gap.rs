//! `holm demo --air-gap`: two clusters without a shared network, "harbour" and "plant", exchange
//! keys and requests on a simulated USB stick. The demo runs the commands that an operator would
//! type, and loses one stick on the way.

use super::STEP_TIMEOUT;
use crate::cluster::{Cluster, clear_holm_env};
use crate::commands::{Failure, print};
use crate::interrupt::until_interrupted;
use std::fs;
use std::process::{Command, Stdio};

/// One of the two clusters, in whose directory the demo runs `holm` commands.
struct Side {
    name: &'static str,
    cluster: Cluster,
}

/// Runs the demo. All processes and temporary files are cleaned up on return, even after a failure
/// or signal.
pub(crate) async fn run() -> Result<(), Failure> {
    until_interrupted(run_steps()).await
}

/// Starts two air-gapped clusters, registers each with the other, and carries exported bundle files
/// between them three times. One further bundle is lost on the way and imported late.
async fn run_steps() -> Result<(), Failure> {
    print(
        b"# Two clusters: harbour (three members) and plant (one). Neither knows the other's \
          address.\n",
    )?;
    // The arguments are the number of members, the extra settings (none) and the timeout.
    let harbour =
        Side { name: "harbour", cluster: Cluster::start_current_exe(3, "", STEP_TIMEOUT).await? };
    let plant =
        Side { name: "plant", cluster: Cluster::start_current_exe(1, "", STEP_TIMEOUT).await? };

    // `keygen` prints the public key. `--gives` names the key prefix to export to the other
    // cluster, and `--accepts` the prefix that the other cluster may write.
    let key = plant.holm("keygen --out courier.key").await?;
    harbour
        .holm(&format!("courier add plant --key {key} --gives config/ --accepts orders/"))
        .await?;
    let key = harbour.holm("keygen --out courier.key").await?;
    plant.holm(&format!("courier add harbour --key {key} --gives status/")).await?;

    print_heading("First trip: the plant gets its configuration, and nothing else.")?;
    harbour.holm("kv put config/dns 10.0.0.2").await?;
    harbour.holm("kv put payroll/ada 5000").await?;
    harbour.carry_to(&plant).await?;
    plant.holm("kv get config/dns --of harbour").await?;

    print_heading("The plant orders a pump.")?;
    // `--of harbour` addresses harbour's keys: a read uses the imported copy, and a write is queued
    // for the next bundle.
    plant.holm("kv put orders/7 pump --of harbour").await?;
    plant.export_for(&harbour).await?;
    fs::rename(
        plant.cluster.directory().join("stick"),
        harbour.cluster.directory().join("lost-stick"),
    )?;

    print_heading("That stick is lost. Second trip: the next one makes up for it.")?;
    plant.holm("kv put status/tank low").await?;
    // harbour accepts only writes under `orders/`, so it will refuse this one.
    plant.holm("kv put payroll/ada 9000 --of harbour").await?;
    plant.carry_to(&harbour).await?;

    print_heading("The lost stick turns up. Importing it applies nothing twice.")?;
    harbour.holm("courier import lost-stick").await?;

    print_heading("Third trip: a change, and the responses.")?;
    harbour.holm("kv put config/dns 10.0.0.3").await?;
    harbour.carry_to(&plant).await?;
    verify(&harbour, &plant).await
}

/// Verifies the outcome: the order was applied exactly once, the unauthorized write was rejected,
/// and each cluster has an exact copy of the other's shared keys.
async fn verify(harbour: &Side, plant: &Side) -> Result<(), Failure> {
    print_heading("Verifying both clusters.")?;
    // Request 1 was the order, and request 2 the unauthorized write to `payroll/ada`.
    let order = plant.holm("courier answer harbour 1").await?;
    let revision = harbour.holm("kv get orders/7 --revision").await?;
    // The order was applied once if the key still has the revision that the response reports.
    let applied_once =
        order.starts_with("200 ") && order.ends_with(&format!("\"revision\":{revision}}}"));

    let was_rejected = plant.holm("courier requests harbour").await?.contains("refused: 403 ")
        && harbour.holm("kv get payroll/ada").await? == "5000";

    let copies_match = harbour.holm("kv list config/").await?
        == plant.holm("kv list --of harbour").await?
        && plant.holm("kv list status/").await? == harbour.holm("kv list --of plant").await?;

    print(b"\n")?;
    for (passed, description) in [
        (applied_once, "the order took effect exactly once"),
        (was_rejected, "the write outside orders/ was refused"),
        (copies_match, "each side holds exactly what the other gives"),
    ] {
        if !passed {
            return Err(format!(
                "check failed: {description}; please report this as a bug in Holm"
            )
            .into());
        }
        print(format!("ok: {description}\n").as_bytes())?;
    }
    Ok(())
}

fn print_heading(text: &str) -> Result<(), Failure> {
    print(format!("\n# {text}\n").as_bytes())
}

impl Side {
    async fn export_for(&self, other: &Self) -> Result<(), Failure> {
        fs::create_dir_all(self.cluster.directory().join("stick"))?;
        self.holm(&format!("courier export {} stick", other.name)).await.map(drop)
    }

    /// Exports a bundle, moves the `stick` directory to the other cluster, and imports the bundle
    /// there.
    async fn carry_to(&self, other: &Self) -> Result<(), Failure> {
        self.export_for(other).await?;
        fs::rename(
            self.cluster.directory().join("stick"),
            other.cluster.directory().join("stick"),
        )?;
        other.holm("courier import stick").await.map(drop)
    }

    /// Prints and runs a `holm` command against this cluster, and returns the command's standard
    /// output.
    async fn holm(&self, line: &str) -> Result<String, Failure> {
        print(format!("{:<8} holm {line}\n", format!("{}$", self.name)).as_bytes())?;

        let endpoints: Vec<_> = self.cluster.endpoints().iter().map(ToString::to_string).collect();
        let mut command = Command::new(std::env::current_exe()?);
        clear_holm_env(&mut command).env("HOLM_ENDPOINT", endpoints.join(","));
        command.args(line.split(' ')).current_dir(self.cluster.directory()).stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(format!("`holm {line}` failed: {}", stderr.trim_end()).into());
        }

        let stdout = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        for line in stdout.lines() {
            print(format!("           {line}\n").as_bytes())?;
        }
        Ok(stdout)
    }
}
