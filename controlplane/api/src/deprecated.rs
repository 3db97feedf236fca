//! The former names and signatures of public items, which keep working. No product code uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod admission_configuration {
    #[deprecated = "renamed to `AdmissionSpec`"]
    pub type Terms = crate::admission::configuration::AdmissionSpec;
}

pub(crate) mod cel {
    #[deprecated = "renamed to `Evaluator`"]
    pub use crate::cel::Evaluator as Machine;
}

pub(crate) mod custom {
    #[deprecated = "renamed to `kinds_of`"]
    pub use crate::custom::kinds_of as rows;
}

pub(crate) mod custom_status {
    #[deprecated = "renamed to `UsedNames`"]
    pub use crate::custom::status::UsedNames as Taken;
    #[deprecated = "renamed to `accept_names`"]
    pub use crate::custom::status::accept_names as settle;
}

pub(crate) mod json {
    #[deprecated = "renamed to `str_field`"]
    pub use crate::values::json::str_field as word;
}

pub(crate) mod object {
    #[deprecated = "renamed to `evict_unused_values`"]
    pub use crate::model::object::evict_unused_values as forget_unused_values;
}

pub(crate) mod quota {
    #[deprecated = "renamed to `matching_resources`"]
    pub use crate::admission::quota::matching_resources as concerned;
}

pub(crate) mod selector {
    #[deprecated = "renamed to `LabelBloomFilter`"]
    pub use crate::values::selector::LabelBloomFilter as LabelMarks;
}

impl crate::admission::matching::Scope {
    #[deprecated = "renamed to `matching_kind`"]
    pub fn row<'a>(
        &self,
        request: &'a crate::admission::matching::Attributes,
        new: &serde_json::Value,
        old: &serde_json::Value,
    ) -> Option<&'a std::sync::Arc<crate::Kind>> {
        self.matching_kind(request, new, old)
    }
}

impl crate::custom::status::UsedNames {
    #[deprecated = "renamed to `excluding`"]
    pub fn beside(name: &str, snapshot: &dyn crate::Snapshot, registry: &crate::Registry) -> Self {
        Self::excluding(name, snapshot, registry)
    }
}

impl crate::patch::managed_fields::Managers {
    #[deprecated = "renamed to `remove_other_groups`"]
    pub fn forget_other_groups(&mut self, api_version: &str) -> bool {
        self.remove_other_groups(api_version)
    }

    #[deprecated = "renamed to `release_changed_fields`"]
    pub fn give_up(&mut self, changed: &crate::patch::merge::granular::Comparison) {
        self.release_changed_fields(changed)
    }
}

impl crate::patch::merge::field_set::FieldSet {
    #[deprecated = "renamed to `intersects`"]
    pub fn meets(&self, other: &Self) -> bool {
        self.intersects(other)
    }
}

impl crate::Object {
    #[deprecated = "renamed to `value_without_caching`"]
    pub fn value_in_passing(&self) -> std::sync::Arc<serde_json::Value> {
        self.value_without_caching()
    }

    #[deprecated = "renamed to `cache_value`"]
    pub fn remember_value(&self, value: serde_json::Value) {
        self.cache_value(value)
    }

    #[deprecated = "renamed to `evict_value`"]
    pub fn forget_value(&self) {
        self.evict_value()
    }
}

impl crate::Rules {
    #[deprecated = "renamed to `with_generation`"]
    pub const fn counted(self) -> Self {
        self.with_generation()
    }
}

impl crate::values::selector::LabelBloomFilter {
    #[deprecated = "renamed to `may_match`"]
    pub fn may_be_on(self, object: &crate::Object) -> bool {
        self.may_match(object)
    }
}

impl crate::LabelSelector {
    #[deprecated = "renamed to `bloom_filter`"]
    pub fn marks(&self) -> crate::values::selector::LabelBloomFilter {
        self.bloom_filter()
    }
}

pub(crate) mod kinds {
    #[deprecated = "moved to `values::age`"]
    pub use crate::values::age;
}

pub(crate) mod kinds_service {
    use serde_json::Value;
    use trierarch_primitives::ip::Family;

    use crate::kinds::service::settle_families_in;
    use crate::values::problem::Problems;

    #[deprecated = "use `settle_families_in`"]
    pub fn settle_families(spec: &mut Value, before: &Value) -> Result<(), Problems> {
        settle_families_in(&[Family::V4], spec, before)
    }
}

pub(crate) mod managed_fields_scale {
    use serde_json::Value;

    use crate::patch::managed_fields::scale::{REPLICAS, of_parent_at, to_parent_at};

    #[deprecated = "use `of_parent_at`"]
    pub fn of_parent(parent: Option<&Value>, api_version: &str) -> Option<Value> {
        of_parent_at(parent, api_version, REPLICAS)
    }

    #[deprecated = "use `to_parent_at`"]
    pub fn to_parent(parent: Option<&Value>, scale: Option<&Value>, api_version: &str) -> Option<Value> {
        to_parent_at(parent, scale, api_version, REPLICAS)
    }
}
