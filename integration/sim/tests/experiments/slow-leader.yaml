title: The responses to the leader arrive too late to renew its lease
members: 3
duration: 6s
load: {clients: 3, rate: 10}
timeline:
  - {name: slow, at: 1s, do: fault, target: leader, as: old, fault: {kind: delay, delayMs: 400, direction: in}, for: 5s}
  - {name: end, at: 5s, do: mark}
expect:
  - {measure: leader, since: slow, until: end, noneOf: [old], because: a leader without a lease refuses every write}
