//! Pulls an image for the architectures of the nodes.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail};
use pando_protocol::files::Checksum;
use pando_spec_file::{ImageName, LocalPackage};
use serde_json::Value;

use super::image_cache::ImageCache;
use super::manifest::{digest_in, lowest_variants, platform_of};
use super::skopeo;
use crate::stderr;

/// Returns the digest for which the name stands, and the archive to send.
pub async fn pull(name: &ImageName, architectures: &BTreeSet<String>) -> Result<(Checksum, LocalPackage)> {
    stderr::eprint_message(format_args!("pando: pulling {}", name.reference()));
    let manifest = skopeo::manifest(name).await?;
    let digest = Checksum::of(&manifest);
    if name.digest.is_some_and(|wanted| wanted != digest) {
        bail!("the registry has sent other content, with the digest sha256:{digest}: check the registry");
    }
    let manifest: Value = serde_json::from_slice(&manifest).context("the registry has sent no valid manifest")?;
    let wanted = BTreeSet::from_iter(architectures.iter().map(|architecture| format!("linux/{architecture}")));
    let cache = ImageCache::open()?;
    let mut offered = BTreeSet::new();
    let mut manifests = Vec::new();
    if let Some(index) = manifest["manifests"].as_array() {
        for (platform, entry) in lowest_variants(index) {
            if wanted.contains(&platform) {
                manifests.push(cache.fetch(name, digest_in(entry)?).await?);
            }
            offered.insert(platform);
        }
    } else {
        let only = cache.fetch(name, digest).await?;
        offered.extend(platform_of(&cache.configuration(only)?));
        manifests.push(only);
    }
    check_platforms(name, &wanted, &offered)?;
    let package = tokio::task::spawn_blocking(move || {
        cache.remove_unused();
        LocalPackage::of_pulled_image(cache.folder(), &manifests)
    });
    Ok((digest, package.await?.map_err(|why| anyhow!(why))?))
}

fn check_platforms(name: &ImageName, wanted: &BTreeSet<String>, offered: &BTreeSet<String>) -> Result<()> {
    let lacking = Vec::from_iter(wanted.difference(offered).cloned()).join(",");
    if offered.is_empty() {
        bail!("it is not the image of a container: check the name");
    }
    if wanted.is_disjoint(offered) {
        let offered = Vec::from_iter(offered.iter().cloned()).join(", ");
        bail!("it is only for {offered}, which no node can run: build it with --platform {lacking}");
    }
    if !lacking.is_empty() {
        stderr::eprint_message(format_args!(
            "pando: warning: {} is not built for {lacking}: keep its children off such nodes with place.require",
            name.reference()
        ));
    }
    Ok(())
}
