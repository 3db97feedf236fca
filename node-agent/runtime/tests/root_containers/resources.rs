//! Tests the limits and weights of cgroups.

use super::*;

#[test]
fn exceeding_the_memory_limit_is_reported_as_an_oom_kill() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("head -c 200000000 /dev/zero | tr '\\0' x | busybox sort > /dev/null; exit 4");
    spec.args = vec![
        "sh".into(),
        "-c".into(),
        "exec busybox awk 'BEGIN { while (n++ < 22) s = s \"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx\" s }'".into(),
    ];
    spec.resources = Resources {
        memory_limit_bytes: Some(16 << 20),
        ..Resources::default()
    };
    let (_, exit) = fixture.run(spec);
    assert!(exit.oom_killed, "{exit:?}");
    assert_eq!(exit.code, 137);
}

#[test]
fn limits_reach_the_kernel() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture
        .sh("ulimit -n; ulimit -Hc; sh -c 'i=0; while [ $((i += 1)) -lt 50 ]; do sleep 500 & done'; exec sleep 1000");
    spec.rlimits = vec![
        Rlimit {
            kind: "RLIMIT_NOFILE".into(),
            soft: 100,
            hard: 200,
        },
        Rlimit {
            kind: "core".into(),
            soft: 0,
            hard: 0,
        },
    ];
    spec.resources = Resources {
        pids_limit: Some(8),
        cpu_shares: Some(512),
        cpu_quota_us: Some(20_000),
        cpu_period_us: Some(100_000),
        memory_limit_bytes: Some(64 << 20),
        ..Resources::default()
    };
    let id = fixture.start(spec);
    wait_for(|| fixture.log(&id).contains("fork"));
    assert!(fixture.log(&id).starts_with("100\n0\n"), "{}", fixture.log(&id));
    let stats = fixture.runtime.container_stats(&id).unwrap();
    assert!(stats.pids > 1 && stats.pids <= 8, "{stats:?}");
    assert_eq!(stats.memory_limit_bytes, Some(64 << 20));
    assert!(stats.cpu_usage_ns > 0 && stats.memory_usage_bytes > 0, "{stats:?}");
    fixture
        .runtime
        .update_container_resources(
            &id,
            &Resources {
                memory_limit_bytes: Some(128 << 20),
                ..Resources::default()
            },
        )
        .unwrap();
    assert_eq!(
        fixture.runtime.container_stats(&id).unwrap().memory_limit_bytes,
        Some(128 << 20)
    );
    assert!(fixture.runtime.sandbox_stats("pod").unwrap().memory_usage_bytes > 0);
    fixture
        .runtime
        .update_container_resources(
            &id,
            &Resources {
                cpuset_cpus: Some("0".into()),
                ..Resources::default()
            },
        )
        .unwrap();
    let pid = fixture.runtime.container(&id).unwrap().pid.unwrap();
    assert!(
        std::fs::read_to_string(format!("/proc/{pid}/status"))
            .unwrap()
            .contains("Cpus_allowed_list:\t0\n")
    );
}

#[test]
fn a_group_of_pods_has_a_weight() {
    let fixture = Fixture::new();
    fixture
        .runtime
        .set_group_resources(
            "pods",
            &Resources {
                cpu_shares: Some(2),
                ..Resources::default()
            },
        )
        .unwrap();
    fixture.runtime.create_sandbox(fixture.pod()).unwrap();
    let files = fixture.cgroups().into_iter().flat_map(|dir| {
        [
            ("2\n", dir.join("pods/cpu.shares")),
            ("1\n", dir.join("pods/cpu.weight")),
        ]
    });
    let found: Vec<_> = files
        .filter_map(|(least, file)| Some((least, std::fs::read_to_string(file).ok()?)))
        .collect();
    assert!(
        !found.is_empty() && found.iter().all(|(least, value)| least == value),
        "{found:?}"
    );
    assert!(
        fixture
            .runtime
            .set_group_resources("../other", &Resources::default())
            .is_err()
    );
}

/// Checks each file of the cgroup `pods` that exists on this host's cgroup version.
fn assert_group_files(fixture: &Fixture, expected: &[(&str, &str)]) {
    let mut checked = 0;
    for dir in fixture.cgroups() {
        for (file, value) in expected {
            if let Ok(text) = std::fs::read_to_string(dir.join("pods").join(file)) {
                assert_eq!(text.trim(), *value, "{file}");
                checked += 1;
            }
        }
    }
    assert!(checked > 0, "the cgroup has none of {expected:?}");
}

#[test]
fn limits_are_raised_lowered_and_lifted() {
    let fixture = Fixture::new();
    let limit_all_to = |limit: i64| {
        let resources = Resources {
            cpu_quota_us: Some(limit),
            cpu_period_us: Some(1_000_000),
            memory_limit_bytes: Some(limit << 20),
            pids_limit: Some(limit),
            ..Resources::default()
        };
        fixture.runtime.set_group_resources("pods", &resources).unwrap();
    };

    for limit in [2000, 4000, 1000] {
        limit_all_to(limit);

        let number = limit.to_string();
        let bytes = (limit << 20).to_string();
        let cpu_max = format!("{limit} 1000000");
        assert_group_files(
            &fixture,
            &[("cpu.cfs_quota_us", number.as_str()), ("cpu.max", cpu_max.as_str())],
        );
        assert_group_files(
            &fixture,
            &["memory.limit_in_bytes", "memory.max"].map(|file| (file, bytes.as_str())),
        );
        assert_group_files(&fixture, &[("pids.max", number.as_str())]);
    }

    limit_all_to(-1);
    assert_group_files(&fixture, &[("cpu.cfs_quota_us", "-1"), ("cpu.max", "max 1000000")]);
    assert_group_files(
        &fixture,
        &["pids.max", "memory.max", "memory.swap.max"].map(|file| (file, "max")),
    );
}

#[test]
fn a_rejected_limit_is_reported_with_its_file_and_the_error_of_the_kernel() {
    let fixture = Fixture::new();
    let resources = Resources {
        pids_limit: Some(999_999_999),
        ..Resources::default()
    };

    let error = fixture.runtime.set_group_resources("pods", &resources).unwrap_err();
    let expected = r#"/pods: writing "999999999" to pids.max: Invalid argument (os error 22)"#;
    assert!(error.to_string().ends_with(expected), "{error}");
}

#[test]
fn the_shim_is_small() {
    let fixture = Fixture::with_pod();
    fixture.start_sleeper();
    // All shims of an agent run the same in-memory executable. The kernel counts it as shared only once a second shim
    // exists.
    fixture
        .runtime
        .create_sandbox(SandboxSpec {
            id: "other".into(),
            ..fixture.pod()
        })
        .unwrap();
    let shim = fixture.runtime.sandbox("pod").unwrap().shim_pid.unwrap();
    let text = std::fs::read_to_string(format!("/proc/{shim}/smaps_rollup")).unwrap();
    let kib = |name: &str| {
        text.lines()
            .find_map(|line| {
                line.strip_prefix(name)?
                    .trim()
                    .strip_suffix(" kB")?
                    .trim()
                    .parse::<u64>()
                    .ok()
            })
            .unwrap()
    };
    let private = kib("Private_Dirty:") + kib("Private_Clean:");
    assert!(private <= 512, "{private} KiB\n{text}");
}
