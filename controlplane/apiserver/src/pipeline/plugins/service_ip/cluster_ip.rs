//! Chooses a cluster IP from the masters' range or from a ServiceCIDR.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use rand::RngExt as _;
use serde_json::{Value, json};
use trierarch_api::json::at;
use trierarch_api::service_cidr::{self, IP_ADDRESSES, SERVICE_CIDRS};
use trierarch_api::{ApiError, Path, Snapshot as _};
use trierarch_raft::Guard;

use super::{Allocator, RANDOM_TRIES, address_key};

/// The maximum number of addresses at the start of a range that are set aside for Services that specify their own.
const STATIC_MAX: u32 = 256;

struct Pool {
    addresses: RangeInclusive<u32>,
    /// Fails the transaction if the ServiceCIDR is deleted meanwhile.
    guard: Option<Guard>,
}

impl Allocator<'_> {
    /// Checks the requested address or assigns a free one. Returns the condition under which it may be committed.
    pub(super) fn assign_cluster_ip(&self, spec: &mut Value) -> Result<Option<Guard>, ApiError> {
        let requested = at(spec, "/clusterIP");
        if requested.is_empty() {
            let free = self
                .pools()
                .find_map(|pool| Some((self.free_address(pool.addresses)?, pool.guard)));
            let (address, guard) = free.ok_or_else(|| {
                ApiError::internal(format!(
                    "failed to allocate a serviceIP for Service {:?}: range is full",
                    self.name
                ))
            })?;
            (spec["clusterIP"], spec["clusterIPs"]) = (json!(address), json!([address]));
            return Ok(guard);
        }
        if requested == "None" {
            return Ok(None);
        }
        let address = requested.parse::<Ipv4Addr>();
        let contains_it = |pool: &Pool| {
            address
                .as_ref()
                .is_ok_and(|one| pool.addresses.contains(&one.to_bits()))
        };
        let why = match self.pools().find(contains_it) {
            Some(pool) if self.is_free(requested) => return Ok(pool.guard),
            Some(_) => "provided IP is already allocated",
            None => "the provided network does not match the current range",
        };
        let why = format!("failed to allocate IP {requested}: {why}");
        Err(self.invalid(&Path::new("spec").child("clusterIPs"), json!([requested]), why))
    }

    /// Returns the masters' range, and then the ready ServiceCIDRs in the order of their names.
    fn pools(&self) -> impl Iterator<Item = Pool> {
        let configured = service_cidr::usable_addresses(self.settings.service_cidr);
        let first = configured.clone().map(|addresses| Pool { addresses, guard: None });
        let objects = std::iter::once_with(|| self.snapshot.list(&SERVICE_CIDRS, None)).flatten();
        let others = objects
            .filter(|object| service_cidr::is_ready(object))
            .filter_map(move |object| {
                Some(Pool {
                    addresses: service_cidr::range(&object).filter(|range| configured.as_ref() != Some(range))?,
                    guard: Some(Guard::Revision {
                        key: object.key().to_bytes(),
                        revision: object.resource_version,
                    }),
                })
            });
        first.into_iter().chain(others)
    }

    fn is_free(&self, address: &str) -> bool {
        self.snapshot.view.get(&address_key(address)).is_none()
            && self
                .snapshot
                .get(&IP_ADDRESSES, "", address)
                .is_none_or(|object| service_cidr::is_managed(&object))
    }

    fn free_address(&self, range: RangeInclusive<u32>) -> Option<String> {
        let (first, last) = range.into_inner();
        let size = last - first + 1;
        let dynamic = first + (size / 16).clamp(16, STATIC_MAX).min(size - 1);
        let random = (0..RANDOM_TRIES).map(|_| rand::rng().random_range(dynamic..=last));
        random
            .chain(dynamic..=last)
            .chain(first..dynamic)
            .map(|number| Ipv4Addr::from(number).to_string())
            .find(|address| self.is_free(address))
    }
}
