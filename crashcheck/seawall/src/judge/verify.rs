//! Checks the report of `verify` on a crash state.

use seawall::{Damage, VerifyReport};

use crate::execute::LastingCorruption;

/// P12 for `verify`: what a crash leaves is not reported as corruption. Each reported range must overlap bytes of the
/// same file that the run corrupted and that recovery need not repair.
#[must_use]
pub fn unexplained_damage(
    verified: &Result<VerifyReport, String>,
    lasting: &[LastingCorruption],
) -> Option<String> {
    match verified {
        Ok(report) => {
            let is_explained = |damage: &Damage| {
                lasting.iter().any(|LastingCorruption { file, bytes }| {
                    *file == damage.file && bytes.start < damage.to && damage.from < bytes.end
                })
            };
            let wrong = report.damage.iter().find(|damage| !is_explained(damage));
            wrong.map(|damage| format!("verify reported {damage:?}"))
        }
        Err(e) => Some(format!("verify failed: {e}")),
    }
}

/// The released form of [`unexplained_damage`]. It does not know which bytes were corrupted, so it can miss a false report.
#[deprecated(note = "use `unexplained_damage`")]
#[must_use]
pub fn p12_verify(verified: &Result<VerifyReport, String>, corrupted: bool) -> Option<String> {
    const UNREPAIRED: [&str; 3] =
        [", from its duplicate", "the state is damaged", "the entry table is damaged"];
    let mut verified = verified.clone();
    if let (Ok(report), true) = (&mut verified, corrupted) {
        report.damage.retain(|damage| !UNREPAIRED.iter().any(|what| damage.what.ends_with(what)));
    }
    unexplained_damage(&verified, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verify_may_report_only_the_bytes_that_were_corrupted() {
        let lasting = [LastingCorruption { file: "1.seg".into(), bytes: 600..601 }];
        for what in ["the entry table is damaged", "any other text"] {
            for (file, bytes, is_excused) in [
                ("1.seg", 512..1024, true),
                ("2.seg", 512..1024, false),
                ("1.seg", 0..600, false),
                ("1.seg", 601..1024, false),
            ] {
                let damage =
                    Damage { file: file.into(), from: bytes.start, to: bytes.end, what: what.into() };
                let report = Ok(VerifyReport { damage: vec![damage], ..VerifyReport::default() });
                assert_eq!(unexplained_damage(&report, &lasting).is_none(), is_excused, "{report:?}");
            }
        }
    }
}
