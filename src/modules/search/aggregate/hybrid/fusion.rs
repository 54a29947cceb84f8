//! Combines the text ranking and the vector ranking of FT.HYBRID.
//!
//! Invariants: ties are broken by key, so the result does not depend on how the documents are divided among masters.
//!
//! Counterpart in RediSearch: `hybrid_scoring.c`.

use std::collections::BTreeMap;

use redstart_base::codec::codec;
use redstart_store::call::CmdError;

use super::request::{HybridRequest, Method, ScoreKind};
use crate::search::aggregate::Meter;
use crate::search::query::{Ranking, TRUNCATED, VectorLimit};
use crate::search::schema::Metric;

/// The results of the two searches.
#[derive(Debug, Default)]
pub(super) struct Rankings {
    /// Keys with their scores.
    pub text: Ranking,
    /// Keys with their distances.
    pub vector: Ranking,
}
codec!(struct Rankings { text, vector });

/// A document that at least one of the searches has found.
pub(super) struct Candidate {
    pub key: Vec<u8>,
    pub scores: Scores,
}

#[derive(Default)]
pub(super) struct Scores {
    text: Option<f64>,
    similarity: Option<f64>,
    pub combined: f64,
}

impl Scores {
    /// Returns `None` for the score of a search that has not found the document.
    pub(super) fn get(&self, kind: ScoreKind) -> Option<f64> {
        match kind {
            ScoreKind::Text => self.text,
            ScoreKind::Vector => self.similarity,
            ScoreKind::Combined => Some(self.combined),
        }
    }
}

/// Converts a distance to a score, which is 1 for the distance 0 and lower for more distant vectors.
fn similarity(metric: Metric, distance: f64) -> f64 {
    match metric {
        Metric::L2 => 1.0 / (1.0 + distance),
        Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
    }
}

impl Rankings {
    /// Adds the results of another master.
    pub(super) fn merge(mut self, other: Rankings) -> Rankings {
        for (own, other) in [(&mut self.text, other.text), (&mut self.vector, other.vector)] {
            own.hits.extend(other.hits);
            own.is_truncated |= other.is_truncated;
        }
        self
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let clauses = [("SEARCH", &self.text), ("VSIM", &self.vector)].into_iter();
        clauses.filter(|(_, ranking)| ranking.is_truncated).map(|(name, _)| format!("{TRUNCATED} ({name})")).collect()
    }

    /// Returns the documents within the window of either ranking, with the highest combined score first.
    pub(super) fn fuse(
        self,
        request: &HybridRequest<'_>,
        metric: Metric,
        meter: &mut Meter,
    ) -> Result<Vec<Candidate>, CmdError> {
        let (mut best, mut nearest) = (self.text.hits, self.vector.hits);
        best.sort_by(|left, right| right.1.total_cmp(&left.1).then_with(|| left.0.cmp(&right.0)));
        best.truncate(request.window);
        nearest.sort_unstable_by(|left, right| left.1.total_cmp(&right.1).then_with(|| left.0.cmp(&right.0)));
        nearest.truncate(match request.vector.limit {
            VectorLimit::Count(k) => k.min(request.window),
            VectorLimit::Radius(_) => request.window,
        });

        let mut by_key: BTreeMap<Vec<u8>, Scores> = BTreeMap::new();
        let mut account_for = |key: &[u8]| {
            meter.hold(size_of::<Candidate>() + key.len())?;
            meter.check_timeout()
        };
        for (rank, (key, score)) in (1u32..).zip(best) {
            account_for(&key)?;
            let combined = match request.method {
                Method::ReciprocalRank { constant } => 1.0 / (constant + f64::from(rank)),
                Method::Linear { text_weight, .. } => text_weight * score,
            };
            by_key.insert(key, Scores { text: Some(score), similarity: None, combined });
        }
        for (rank, (key, distance)) in (1u32..).zip(nearest) {
            account_for(&key)?;
            let (scores, similarity) = (by_key.entry(key).or_default(), similarity(metric, distance));
            scores.similarity = Some(similarity);
            scores.combined += match request.method {
                Method::ReciprocalRank { constant } => 1.0 / (constant + f64::from(rank)),
                Method::Linear { vector_weight, .. } => vector_weight * similarity,
            };
        }

        let mut candidates: Vec<_> = by_key.into_iter().map(|(key, scores)| Candidate { key, scores }).collect();
        for Candidate { scores, .. } in &mut candidates {
            // Infinite scores can give NaN, which must not rank first. Adding zero turns -0 into 0.
            scores.combined = if scores.combined.is_nan() { 0.0 } else { scores.combined + 0.0 };
        }
        // The sort is stable, so equal scores stay in the order of their keys.
        candidates.sort_by(|left, right| right.scores.combined.total_cmp(&left.scores.combined));
        Ok(candidates)
    }
}

#[cfg(test)]
crate::samples::codec_samples!(hybrid: Rankings);
