//! A vector search that is given as arguments, as in the VSIM clause of FT.HYBRID, and not as the text of a query.

use redstart_base::millis::Millis;
use redstart_store::call::CmdError;

use super::tree::{Query, VectorClause, VectorLimit};
use super::{QueryOptions, Ranking, make_plan, parse, select};
use crate::search::args::shown;
use crate::search::deadline::Deadline;
use crate::search::index::Index;
use crate::search::schema::{Definition, FieldKind, VectorSpec};

pub(crate) struct VectorQuery<'a> {
    pub field: &'a [u8],
    /// The name of the parameter that holds the query vector.
    pub parameter: &'a [u8],
    pub limit: VectorLimit,
    /// Options of a KNN or VECTOR_RANGE clause, each with its value.
    pub attributes: Vec<(&'a [u8], Vec<u8>)>,
    /// The query that selects the candidates.
    pub filter: &'a [u8],
}

impl VectorQuery<'_> {
    /// Returns the position of the field in the schema, and its definition.
    pub(crate) fn resolve_field(&self, definition: &Definition) -> Result<(usize, VectorSpec), CmdError> {
        match definition.field(self.field).map(|(number, field)| (number, field.kind)) {
            Some((number, FieldKind::Vector(spec))) => Ok((number, spec)),
            Some(_) => Err(CmdError::text(format!("Expected a VECTOR field `{}`", shown(self.field)))),
            None => Err(CmdError::text(format!("Unknown field `{}`", shown(self.field)))),
        }
    }

    /// Returns the documents that the search finds with their distances, but at most the `count` nearest.
    pub(crate) fn run(
        &self,
        index: &Index,
        options: &QueryOptions<'_>,
        count: usize,
        now: Millis,
        deadline: &mut Deadline,
    ) -> Result<Ranking, CmdError> {
        let (field, spec) = self.resolve_field(&index.definition)?;
        let limit = match self.limit {
            VectorLimit::Count(k) => VectorLimit::Count(k.min(count)),
            radius @ VectorLimit::Radius(_) => radius,
        };
        let mut clause = VectorClause::new(field, spec, options.required_parameter(self.parameter)?, limit)?;
        self.attributes.iter().try_for_each(|attribute| clause.set_option(attribute))?;
        let query = Query { root: parse(self.filter, &index.definition, options)?.root, knn: Some(clause) };
        let planned = make_plan(index, &query, options, false, deadline)?;
        let (_, distances) = select(index, &query, &planned.plan, options, now, deadline);

        let mut found = distances.map(|distances| distances.by_doc).unwrap_or_default();
        if found.len() > count {
            found.select_nth_unstable_by(count, |left, right| {
                left.1.total_cmp(&right.1).then_with(|| index.key(left.0).cmp(index.key(right.0)))
            });
            found.truncate(count);
        }
        let hits = found.into_iter().map(|(doc, distance)| (index.key(doc).to_vec(), distance)).collect();
        Ok(Ranking { hits, is_truncated: planned.is_truncated })
    }
}
