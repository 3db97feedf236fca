// Observes the cluster as a user does: the state of nodes and endpoints, and the latency of reads and pod starts.

package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

var (
	usableNodes, unknownNodes, readyEndpoints atomic.Int64
	isProbing                                 atomic.Bool
)

// sum keeps total at the sum of the latest values of all keys. The returned function reports whether a value rose.
func sum(total *atomic.Int64) func(key string, value int) bool {
	values := map[string]int{}
	return func(key string, value int) bool {
		change := value - values[key]
		values[key] = value
		total.Add(int64(change))
		return change > 0
	}
}

func observeNodes() {
	usable, unknown, count := sum(&usableNodes), sum(&unknownNodes), map[bool]int{true: 1}
	admin.follow("/api/v1/nodes?", func(_ string, object []byte) {
		name := field(object, `"name`)
		usable(name, count[has(object, `"podCIDR":"`) && !has(object, `"taints":[{`)])
		n := nodes[int(number([]byte(name[len("node-"):])))]
		if unknown(name, count[has(object, `"status":"Unknown"`)]) && n.ctx.Err() == nil {
			lostByLoad.Add(1)
			go n.reportStatus()
		}
	})
}

func observeEndpoints() {
	ready := sum(&readyEndpoints)
	admin.follow(slicesPath+"labelSelector=endpointslice.kubernetes.io/managed-by%3Dendpointslice-controller.k8s.io&",
		func(kind string, object []byte) {
			metadata, count := after(object, `"metadata":`), bytes.Count(object, []byte(`"ready":true`))
			if kind == "DELETED" {
				count = 0
			}
			if namespace := field(metadata, "namespace"); isLoad(namespace) {
				ready(namespace+"/"+field(metadata, `"name`), count)
			} else if count > 0 {
				if signal, found := readySignals.LoadAndDelete(field(metadata, "kubernetes.io/service-name")); found {
					close(signal.(chan struct{}))
				}
			}
			if has(object, `"terminating":true`) {
				version := field(metadata, "resourceVersion")
				drainRevision.Store(&version)
			}
		})
}

// probe sends requests at fixed rates, whether or not the earlier ones have completed.
func probe() {
	const pods = "/api/v1/namespaces/default/pods"
	var createdAt sync.Map
	go admin.follow(pods+"?", func(_ string, object []byte) {
		if name := field(object, `"name`); has(object, `"phase":"Running"`) {
			if began, found := createdAt.LoadAndDelete(name); found {
				record("create to Running", began.(time.Time))
				go admin.write("DELETE", pods+"/"+name, "")
			}
		}
	})
	for tick, ticks := 0, time.Tick(50*time.Millisecond); ; tick++ {
		if <-ticks; !isProbing.Load() {
			continue
		}
		go admin.call("get", "GET", "/api/v1/nodes/"+nodes[rand.N(len(nodes))].name, "")
		if tick%4 == 0 {
			name := fmt.Sprintf("probe-%d", tick)
			createdAt.Store(name, time.Now())
			go admin.write("POST", pods, `{"metadata":{"name":"`+name+`"},"spec":`+podSpec+`}`)
		}
		if tick%20 == 1 {
			d := deployments[rand.N(len(deployments))]
			go admin.call("list", "GET", "/api/v1/namespaces/"+d.namespace+"/pods?limit=500", "")
		}
	}
}
