// Workloads in the shapes and sizes of Kubernetes' test/integration/scheduler_perf.
package main

import (
	"fmt"
	"log"
	"time"
)

// A workload has pods that are there `before`, and those that are `timed`.
type workload struct {
	nodes         int
	before, timed batch
}

type batch struct {
	count     int
	cpu, spec string
}

const (
	apart = `"affinity":{"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":` +
		`[{"labelSelector":{"matchLabels":{"app":"a"}},"namespaceSelector":{},"topologyKey":"kubernetes.io/hostname"}]}},`
	spread = `"topologySpreadConstraints":[{"maxSkew":5,"topologyKey":"topology.kubernetes.io/zone","whenUnsatisfiable":"DoNotSchedule",` +
		`"labelSelector":{"matchLabels":{"app":"a"}}}],`
)

var workloads = map[string]workload{
	"basic":         {5000, batch{1000, "100m", ""}, batch{10_000, "100m", ""}},
	"anti-affinity": {5000, batch{1000, "100m", apart}, batch{2000, "100m", apart}},
	"spread":        {5000, batch{5000, "100m", ""}, batch{5000, "100m", spread}},
	"preemption":    {1000, batch{4000, "900m", `"terminationGracePeriodSeconds":0,`}, batch{1000, "3", `"priorityClassName":"high",`}},
}

// readyNodes have their block of addresses: there are more than a cluster's network has.
var readyNodes = kind{"Node", "nodes", func(name string, number, _ int) []byte {
	return fmt.Appendf(nil, `{"metadata":{"name":%q,"labels":{"kubernetes.io/hostname":%[1]q,"topology.kubernetes.io/zone":"zone-%d"}},`+
		`"spec":{"podCIDR":"100.%d.%d.0/24"},"status":{"capacity":{"cpu":"4","memory":"32Gi","pods":"110"},"conditions":[{"type":"Ready","status":"True"}]}}`,
		name, number%3, 64+number/256, number%256)
}}

// schedule creates the pods in a namespace of their own, and returns how many were bound a second.
func (s *server) schedule(b batch) float64 {
	k := kind{"Pod", "pods", func(name string, _, _ int) []byte {
		return fmt.Appendf(nil, `{"metadata":{"name":%q,"labels":{"app":"a"}},"spec":{%s"automountServiceAccountToken":false,"containers":[{"name":"app",`+
			`"image":"example.org/app:1","ports":[{"containerPort":80}],"resources":{"limits":{"cpu":%q,"memory":"500Mi"}}}]}}`, name, b.spec, b.cpu)
	}}
	path := s.namespace(k)
	target := path + "?watch=true&fieldSelector=spec.nodeName!%3D"
	bound := s.watchersOf(target, 1)
	defer func() { bound.close() }()
	settle()
	begin := time.Now()
	s.fill(k, path, b.count)
	for due := time.Tick(5 * time.Millisecond); bound.events.Load() < int64(b.count); <-due {
		// a server may end a watch that falls behind; a new one begins with all that are bound
		if bound.ended.Load() {
			bound.close()
			bound = s.watchersOf(target, 1)
		}
		if time.Since(begin) > 10*time.Minute {
			log.Fatal(s.host, ": only ", bound.events.Load(), " pods were bound")
		}
	}
	return float64(b.count) / time.Since(begin).Seconds()
}

func scheduling(name string) {
	w, known := workloads[name]
	if !known {
		log.Fatal("there is no workload ", name)
	}
	rates := each(func(s *server) []float64 {
		c := s.connect()
		defer c.Close()
		c.call("POST", "/apis/scheduling.k8s.io/v1/priorityclasses", plain, []byte(`{"metadata":{"name":"high"},"value":10}`))
		s.fill(readyNodes, "/api/v1/nodes", w.nodes)
		s.schedule(w.before)
		return []float64{s.schedule(w.timed)}
	})
	r := result{rates[servers[0]], rates[theirs()]}
	fmt.Printf("| %s: %d pods on %d nodes | %s | %s | %s |\n", name, w.timed.count, w.nodes, figures("%.0f", r.ours), figures("%.0f", r.theirs), r.ratio(0, true))
}
