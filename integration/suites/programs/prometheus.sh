# Prometheus discovers and scrapes the masters and agents, and evaluates the rules and queries in docs/monitoring.

monitoring=$here/../../../docs/monitoring

fetch_prometheus() {
  need apt-get dpkg-deb
  # Debian 12's Prometheus lacks the discovery for Kubernetes, and conda-forge's lacks promtool.
  add_conda_program prometheus 2.34.0
  # Installing the package would start a service on the host. Newer Debian releases package promtool separately.
  apt-get download -qq prometheus $(apt-cache pkgnames promtool)
  for package in ./*.deb; do dpkg-deb --extract "$package" debian; done
}

prometheus_api() { request "http://$node:30090/api/v1/$1" "${@:2}"; }
targets() { prometheus_api targets | jq -c '.data.activeTargets | map(.health + .lastError) | [length, unique]'; }
rule_health() { prometheus_api rules | jq -c '[.data.groups[].rules[] | .lastError // .health] | unique'; }
query() {
  prometheus_api query --data-urlencode "query=$1" |
    jq -c 'if any(.data.result[]?; .value[1] != "NaN") then "has data" else . end'
}
expect_data() { expect "$1" 'has data' query "$2"; }

# promtool uses the strict parser of Kubernetes' own tools. Its exit code 3 only reports unconventional names.
check_syntax() {
  local path
  for path in /metrics /api/v1/nodes/n{1,2}/proxy/metrics{,/cadvisor,/probes,/resource}; do
    kubectl get --raw "$path" >metrics.txt
    debian/usr/bin/promtool check metrics <metrics.txt 2>lint.log || [ $? = 3 ] || { cat lint.log; return 1; }
  done
  echo 'ok: promtool parses all endpoints'
}

check_kubernetes_metrics() {
  local pod='{pod="prometheus"}'
  expect_data 'CPU use is measured' "rate(container_cpu_usage_seconds_total$pod[1m]) > 0"
  expect_data 'throttling is measured' \
    "container_cpu_cfs_throttled_periods_total$pod / container_cpu_cfs_periods_total <= 1"
  expect_data 'packets are counted' "rate(container_network_receive_packets_total$pod[1m]) > 0"
  expect_data 'probes are counted' "rate(prober_probe_total$pod[1m]) > 0"
  expect_data 'its claim is measured' 'kubelet_volume_stats_used_bytes{persistentvolumeclaim="data"} > 0'
  expect_data 'writes count towards the latency objective' \
    'rate(apiserver_request_sli_duration_seconds_bucket{verb=~"POST|PUT|PATCH|DELETE",le=~"1(\\.0)?"}[1m]) > 0'
  expect_data 'only the leader reports the controllers' 'count(workqueue_depth{name="job-controller"}) == 1'
}

check_dashboard() {
  local title expression
  jq -r '.panels[] | .title + "\t" + .targets[].expr' "$monitoring/dashboard.json" |
    sed 's/$instance/.*/g; s/$__rate_interval/5m/g' >panels
  kubectl -n prometheus-system create configmap a-write-to-measure >/dev/null
  while IFS=$'\t' read -r title expression; do expect_data "the panel \"$title\" has data" "$expression"; done <panels
}

check_alerts() {
  local alerts='ALERTS{alertname=~"TrierarchRaft(NoQuorum|VoterDown|MetricsAbsent)"}'
  expect_data 'a healthy store raises no alert about its members' "absent($alerts)"
  "$program" raft transfer m1 >/dev/null
  "$program" raft fault add drop --master m1 --for 5m >/dev/null
  expect_data 'an isolated leader is reported' 'ALERTS{alertname="TrierarchRaftVoterDown"}'
  expect_data 'only its successor counts as the leader' \
    'sum(trierarch_raft_is_leader) == 1 and sum(trierarch_raft_responsive_voters) == 2'
  "$program" raft fault add drop --master m2 --for 5m >/dev/null
  # m1 has left the Endpoints. It is still a target if Prometheus watches them through m1.
  expect_data 'without a quorum, the other masters are scraped and their alerts fire' \
    'count(ALERTS{alertname="TrierarchRaftNoQuorum",alertstate="firing",instance!="10.131.0.11:6443"}) == 2'
  "$program" raft fault clear >/dev/null
  expect_data 'the alerts end with the fault' "absent($alerts)"
}

test_prometheus() {
  debian/usr/bin/promtool test rules "$monitoring/alerts.test.yaml"
  build_image prometheus prometheus:test
  kubectl apply -f "$here/prometheus.yaml" >/dev/null
  kubectl -n prometheus-system create configmap rules --from-file "$monitoring/alerts.yaml" >/dev/null
  expect 'Prometheus scrapes three masters, and three paths of two agents' '[9,["up"]]' targets
  expect 'it evaluates the rules' '["ok"]' rule_health
  check_kubernetes_metrics
  check_dashboard
  check_alerts
  check_syntax
}
