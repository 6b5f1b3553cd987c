//! A cluster of the previous version gets the new operator, the new image, and then mutual TLS, while messages flow.

use anyhow::{Result, ensure};

use super::{Scenario, Scope, THREE_REPLICAS};
use crate::changes::{CHANGE_TIMEOUT, Changes, LANGUAGES, Restarts};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "upgrade",
    description: "operator and brokers of the previous version are upgraded, and mutual TLS replaces the token",
    scope: Scope::Cluster,
    run,
};

fn run(world: &World) -> Result<()> {
    world.set_version("previous")?;
    let spec = format!("{THREE_REPLICAS}  internal: {{authentication: Token}}\n");
    // The previous version does not speak the classic protocol.
    let languages: Vec<_> = LANGUAGES.into_iter().filter(|name| !name.starts_with("classic-")).collect();
    let mut changes = Changes::start_with(world, SCENARIO.name, &spec, &languages)?;
    changes.make("operator upgrade", Restarts::None, |deployment| {
        world.set_version("dev")?;
        // Only the new operator can report on this generation of the spec.
        deployment.patch_spec(r#"{"internal": null}"#)
    })?;
    changes.spec("image, from the previous version", Restarts::All, r#"{"image": "mainstay-broker:dev"}"#)?;
    // Brokers of the previous version close their port before the Service has left them out.
    changes.excuse("pinned");
    changes.spec("token to mutual TLS", Restarts::All, r#"{"internal": {"authentication": "MutualTls"}}"#)?;
    let refusal = changes.deployment.brokers().err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(refusal.contains("needs a certificate"), "the token is not refused: {refusal}");
    changes.deployment.fetch_credentials()?;
    changes.deployment.wait_healthy(CHANGE_TIMEOUT)?;
    changes.finish()
}
