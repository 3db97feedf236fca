//! Checks that four times the input takes about four times as long, by comparing the thread CPU time of two runs of the
//! same workload.

use trierarch_api_fuzz::growth::{CASES, excess};
use trierarch_api_fuzz::places::CollectionField;

const SIZE: usize = 2000;

#[test]
#[cfg_attr(quick_tests, ignore = "slow without optimisation")]
fn time_grows_linearly_with_input_size() {
    let messages = CASES
        .iter()
        .filter_map(|case| Some(format!("{}: {}", case.name, excess(SIZE, &case.work)?)));
    let failures: Vec<String> = messages.collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[cfg_attr(quick_tests, ignore = "slow without optimisation")]
fn time_grows_linearly_with_every_list_and_map_field() {
    let size = if std::env::var_os("TRIERARCH_LONG").is_some() {
        SIZE
    } else {
        SIZE / 4
    };
    let fields = CollectionField::all();
    let messages = fields.iter().filter_map(|field| {
        Some(format!(
            "{}: {}",
            field.name(),
            excess(size, &|count| field.work(count))?
        ))
    });
    let failures: Vec<String> = messages.collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn quadratic_growth_is_detected() {
    let compare = |count: usize| -> Box<dyn Fn()> {
        let all: Vec<usize> = (0..count).collect();
        Box::new(move || assert_eq!(all.iter().filter(|at| all.contains(&(count + **at))).count(), 0))
    };
    // `excess` passes a workload after one round within the limit. Other processes can cause such a round, by slowing
    // down the run with the small input.
    assert!((0..10).any(|_| excess(SIZE, &compare).is_some()));
    assert_eq!(
        excess(SIZE, &|count| Box::new(move || drop(std::hint::black_box(vec![
            1_u8;
            count
        ])))),
        None
    );
}
