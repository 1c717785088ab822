//! Disaster recovery: a majority is lost, and a new cluster is founded from the one survivor.
//!
//! A founding may lose the writes that the survivor lacks. Here it lacks none, because it is part of every quorum before the
//! loss. The history of both clusters together must therefore be linearizable, and the checks make no exception.

use std::time::Duration;

use anyhow::{Result, bail};

use super::Scene;
use crate::cluster::{Cluster, Start};
use crate::judge::{Kind, Problem};
use crate::machines::{Lose, name};
use crate::observer::metric;

const REFUSALS: &str = "refused_peers{reason=\"wrong_cluster\"}";

impl Scene<'_, '_> {
    /// Takes effect if the new cluster serves, and has refused a node of the old one.
    pub(super) fn disaster(&mut self) -> Result<bool> {
        let (cluster, survivor) = (&mut *self.cluster, self.target);
        let (majority, minority) = self.order.split_at(self.order.len() / 2 + 1);
        cluster.power_off(minority, Lose::Random)?;
        // Once the survivor has served a later write, it also has all that were committed without it.
        cluster.require_majority(majority)?;
        cluster.power_off(majority, Lose::Random)?;
        let lost = cluster.now();
        cluster.found_from(survivor)?;
        if !self.round.is_multiple_of(2) {
            cluster.power_off(&[survivor], Lose::All)?;
            cluster.power_on(&[survivor])?;
        }
        cluster.servers[survivor].is_wanted = true;
        let (old, new) = (minority[0], cluster.others(&minority[..1]));
        for &node in new.iter().filter(|node| **node != survivor) {
            cluster.exchange_disk(node)?;
            cluster.join(node, survivor);
        }
        cluster.require_service(&new)?;
        cluster.events.foundings.push(cluster.now() - lost);
        return_old_node(cluster, old, survivor, !self.round.is_multiple_of(2))?;
        cluster.power_off(&[old], Lose::All)?;
        cluster.exchange_disk(old)?;
        cluster.join(old, survivor);
        Ok(true)
    }
}

/// Starts a node on its old store, with the id of the old cluster or of the new one. It must exit, or refuse its peers or be
/// refused by them, and serve nothing.
fn return_old_node(cluster: &mut Cluster<'_>, old: usize, member: usize, has_new_id: bool) -> Result<()> {
    if has_new_id {
        cluster.servers[old].cluster = cluster.servers[member].cluster;
    }
    let since = cluster.now();
    (cluster.servers[old].start, cluster.servers[old].is_expelled) = (Start::Restart, true);
    cluster.power_on(&[old])?;
    cluster.servers[old].is_wanted = false;
    cluster.require(&format!("{} of the old cluster to be refused", name(old)), |cluster| {
        let has_refused = |node| metric(node, REFUSALS).is_some_and(|count| count > 0.0);
        !cluster.servers[old].is_running
            || (!has_new_id && has_refused(member) && cluster.has_answered(old, since))
    })?;
    cluster.sleep(Duration::from_millis(500))?;
    cluster.require_majority(&cluster.others(&[old]))?;
    if let Some(&served) = cluster.recorder.history().acknowledged_since(since).find(|it| it.node == old) {
        let message = format!("{} has served a request from the store of the old cluster", name(old));
        bail!(Problem { kind: Kind::Divergence, message, evidence: Some((served, vec![served])) });
    }
    Ok(())
}
