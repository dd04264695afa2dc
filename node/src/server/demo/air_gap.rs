//! `holm demo --air-gap`: a harbour and a plant that share no network exchange keys and requests on
//! a stick, by the commands that an operator would type. One stick is lost.

use super::STEP_MAX;
use crate::server::cli::{Failure, print};
use crate::server::cluster::{Cluster, without_settings};
use crate::server::signals::until_interrupted;
use std::fs;
use std::process::{Command, Stdio};

/// A cluster, and its operator's shell.
struct Side {
    name: &'static str,
    cluster: Cluster,
}

/// Runs the demo. Its processes and folders are gone when it returns, however it ends.
pub(in crate::server) async fn run() -> Result<(), Failure> {
    until_interrupted(show()).await
}

async fn show() -> Result<(), Failure> {
    print(
        b"# A harbour of three members and a plant of one. Neither knows the other's address.\n",
    )?;
    let harbour = Side { name: "harbour", cluster: Cluster::start_own(3, "", STEP_MAX).await? };
    let plant = Side { name: "plant", cluster: Cluster::start_own(1, "", STEP_MAX).await? };
    let key = plant.holm("keygen --out courier.key").await?;
    harbour
        .holm(&format!("courier add plant --key {key} --gives config/ --accepts orders/"))
        .await?;
    let key = harbour.holm("keygen --out courier.key").await?;
    plant.holm(&format!("courier add harbour --key {key} --gives status/")).await?;

    say("First trip: the plant gets its configuration, and nothing else.")?;
    harbour.holm("kv put config/dns 10.0.0.2").await?;
    harbour.holm("kv put payroll/ada 5000").await?;
    harbour.carry_to(&plant).await?;
    plant.holm("kv get config/dns --of harbour").await?;

    say("The plant orders a pump.")?;
    plant.holm("kv put orders/7 pump --of harbour").await?;
    plant.pack_for(&harbour).await?;
    fs::rename(plant.cluster.folder().join("stick"), harbour.cluster.folder().join("lost-stick"))?;

    say("That stick is lost. Second trip: the next one makes up for it.")?;
    plant.holm("kv put status/tank low").await?;
    plant.holm("kv put payroll/ada 9000 --of harbour").await?;
    plant.carry_to(&harbour).await?;

    say("The lost stick turns up. Nothing happens twice.")?;
    harbour.holm("courier take lost-stick").await?;

    say("Third trip: a change, and the answers.")?;
    harbour.holm("kv put config/dns 10.0.0.3").await?;
    harbour.carry_to(&plant).await?;
    check(&harbour, &plant).await
}

async fn check(harbour: &Side, plant: &Side) -> Result<(), Failure> {
    say("Is each side right?")?;
    let order = plant.holm("courier answer harbour 1").await?;
    let revision = harbour.holm("kv get orders/7 --revision").await?;
    let once = order.starts_with("200 ") && order.ends_with(&format!("\"revision\":{revision}}}"));
    let refused = plant.holm("courier answer harbour 2").await?.starts_with("403 ")
        && harbour.holm("kv get payroll/ada").await? == "5000";
    let same = harbour.holm("kv list config/").await? == plant.holm("kv list --of harbour").await?
        && plant.holm("kv list status/").await? == harbour.holm("kv list --of plant").await?;
    print(b"\n")?;
    for (holds, claim) in [
        (once, "the order took effect exactly once"),
        (refused, "the write outside orders/ was refused"),
        (same, "each side holds exactly what the other gives"),
    ] {
        if !holds {
            return Err(format!("not true: {claim}; report this as a defect of holm").into());
        }
        print(format!("ok: {claim}\n").as_bytes())?;
    }
    Ok(())
}

fn say(text: &str) -> Result<(), Failure> {
    print(format!("\n# {text}\n").as_bytes())
}

impl Side {
    async fn pack_for(&self, other: &Self) -> Result<(), Failure> {
        fs::create_dir_all(self.cluster.folder().join("stick"))?;
        self.holm(&format!("courier pack {} stick", other.name)).await.map(drop)
    }

    async fn carry_to(&self, other: &Self) -> Result<(), Failure> {
        self.pack_for(other).await?;
        fs::rename(self.cluster.folder().join("stick"), other.cluster.folder().join("stick"))?;
        other.holm("courier take stick").await.map(drop)
    }

    /// Shows and runs a command, and returns what it has printed.
    async fn holm(&self, line: &str) -> Result<String, Failure> {
        print(format!("{:<8} holm {line}\n", format!("{}$", self.name)).as_bytes())?;
        let endpoints: Vec<_> = self.cluster.endpoints().iter().map(ToString::to_string).collect();
        let mut command = Command::new(std::env::current_exe()?);
        without_settings(&mut command).env("HOLM_ENDPOINT", endpoints.join(","));
        command.args(line.split(' ')).current_dir(self.cluster.folder()).stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        if !output.status.success() {
            let why = String::from_utf8_lossy(&output.stderr);
            return Err(format!("`holm {line}` failed: {}", why.trim_end()).into());
        }
        let printed = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        printed.lines().try_for_each(|line| print(format!("           {line}\n").as_bytes()))?;
        Ok(printed)
    }
}
