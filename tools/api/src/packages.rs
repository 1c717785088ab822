//! What users name in a manifest or on cargo's command line: packages, features, programs and examples.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::Lines;

pub(crate) fn lines() -> Result<Lines> {
    let mut cargo = Command::new("cargo");
    cargo.args(["metadata", "--no-deps", "--format-version", "1"]).stderr(Stdio::inherit());
    let output = cargo.output().context("cargo")?;
    ensure!(output.status.success(), "cargo metadata failed");
    let metadata: Value = serde_json::from_slice(&output.stdout)?;

    let mut lines = Lines::new();
    for package in list(&metadata["packages"]).filter(|package| package["name"] != env!("CARGO_PKG_NAME")) {
        let mut add = |what: String| lines.insert(format!("package {}: {what}", text(&package["name"])));
        for feature in package["features"].as_object().into_iter().flat_map(|features| features.keys()) {
            add(format!("feature {feature}"));
        }
        for feature in list(&package["features"]["default"]) {
            add(format!("default feature {}", text(feature)));
        }
        for target in list(&package["targets"]) {
            let kind = text(&target["kind"][0]);
            if matches!(kind, "lib" | "bin" | "example") {
                add(format!("{kind} {}", text(&target["name"])));
            }
        }
    }
    Ok(lines)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
