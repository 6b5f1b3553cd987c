//! A cluster of the previous version gets the new operator, the new image, and then mutual TLS, while messages flow.

use anyhow::Result;

use super::{Scenario, Scope, THREE_REPLICAS};
use crate::changes::{Changes, Restarts};
use crate::traffic::LANGUAGES;
use crate::wait::LIMIT;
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
    // Only the new operator makes a NetworkPolicy.
    changes.deployment.admit_command_line()?;
    changes.spec("image, from the previous version", Restarts::All, r#"{"image": "mainstay-broker:dev"}"#)?;
    // Brokers of the previous version close their port before the Service has left them out.
    changes.excuse("pinned");
    changes.spec("token to mutual TLS", Restarts::All, r#"{"internal": {"authentication": "MutualTls"}}"#)?;
    changes.deployment.wait_credentials_refused("needs a certificate")?;
    changes.deployment.fetch_credentials()?;
    changes.deployment.wait_healthy(LIMIT)?;
    changes.finish()
}
