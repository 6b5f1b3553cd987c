//! Pushes our images to a registry with skopeo, and writes the chart values that name them.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mainstay_clusters::{Step, output, wait_until};
use mainstay_e2e::Registry;

use crate::e2e;
use crate::images::{IMAGE_PACKAGES, Programs};

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Also push them, such as to registry.example.com/team. Uses the credentials of `docker login` or `skopeo login`
    #[arg(long = "push", value_name = "REGISTRY")]
    registry: Option<String>,
    /// The tag in the registry
    #[arg(long, default_value = env!("CARGO_PKG_VERSION"), requires = "registry")]
    tag: String,
    /// Allow a registry without TLS, or with a certificate that cannot be verified
    #[arg(long, requires = "registry")]
    insecure: bool,
}

impl Target {
    /// Writes the values for the chart to `file`. Does nothing and returns false if no registry is named.
    pub(crate) fn push(&self, programs: &Programs, file: &Path) -> Result<bool> {
        let Some(registry) = self.registry.as_deref().map(|name| name.trim_end_matches('/')) else {
            return Ok(false);
        };
        mainstay_clusters::ensure_skopeo()?;
        let tag = &self.tag;
        for (name, archive) in programs.images()? {
            let step = Step::start(format!("pushing {registry}/{name}:{tag}"), "");
            output(Command::new("skopeo").args([
                "copy",
                &format!("--dest-tls-verify={}", !self.insecure),
                &format!("oci-archive:{}", archive.display()),
                &format!("docker://{registry}/{name}:{tag}"),
            ]))?;
            step.done();
        }
        let image = |name| format!("{{repository: '{registry}/{name}', tag: '{tag}'}}");
        let values = format!(
            "image: {}\nbroker:\n  image: {}\n",
            image("mainstay-operator"),
            image("mainstay-broker")
        );
        file.parent().map(fs::create_dir_all).transpose()?;
        fs::write(file, values).with_context(|| format!("write {}", file.display()))?;
        Ok(true)
    }
}

/// Pushes to a real registry on this machine, and checks that it has the images that the chart then names. The files of
/// the registry stay, so that it can be started again elsewhere.
pub(crate) fn fill_local(programs: &Programs) -> Result<Registry> {
    mainstay_clusters::ensure_registry()?;
    let folder = e2e::results().join("registry");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder)?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let registry = Registry { config: folder.join("config.yaml"), values: folder.join("values.yaml") };
    let storage = folder.display();
    let settings = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {storage}}}}}\nhttp: {{addr: '{address}'}}\n"
    );
    fs::write(&registry.config, settings)?;
    let mut server = Command::new("docker-registry");
    let mut server =
        server.arg("serve").arg(&registry.config).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let tried = wait_until("the registry to listen", Duration::from_secs(30), || {
        Ok(TcpStream::connect(address).err().map(|error| error.to_string()))
    })
    .and_then(|_| push_and_inspect(programs, format!("{address}/team"), &registry.values));
    server.kill()?;
    server.wait()?;
    tried.map(|()| registry)
}

fn push_and_inspect(programs: &Programs, registry: String, values: &Path) -> Result<()> {
    let target = Target { registry: Some(registry), tag: "1.0".to_owned(), insecure: true };
    target.push(programs, values)?;
    let mut helm = Command::new(mainstay_clusters::helm()?);
    helm.current_dir(e2e::repository()).args(["template", "mainstay", "charts/mainstay", "--values"]);
    let rendered = output(helm.arg(values))?;
    for name in IMAGE_PACKAGES {
        let image = rendered.split('"').find(|text| text.ends_with(&format!("/team/{name}:1.0")));
        let image = format!("docker://{}", image.with_context(|| format!("the chart does not name {name}"))?);
        let config =
            output(Command::new("skopeo").args(["inspect", "--config", "--tls-verify=false", &image]))?;
        ensure!(config.contains(&format!("\"/{name}\"")), "{image} does not start {name}: {config}");
    }
    Ok(())
}
