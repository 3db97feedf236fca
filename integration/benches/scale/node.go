// A simulated node. It sends the requests that an agent sends, but its containers start and stop at once.

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

type node struct {
	*client
	name, address string
	index         int
	stop          context.CancelFunc
	pingedAt      atomic.Int64
	renewRequests chan struct{}
	running       atomic.Int64
}

var (
	// The latest EndpointSlice revision with a terminating endpoint. One watch serves all nodes.
	drainRevision                              atomic.Pointer[string]
	registeredNodes, startedPods, podAddresses atomic.Int64
)

func startNode(index int) *node {
	ctx, stop := context.WithCancel(context.Background())
	n := &node{name: fmt.Sprintf("node-%d", index), index: index, stop: stop, renewRequests: make(chan struct{}, 1)}
	n.address = fmt.Sprintf("127.1.%d.%d", index/250, index%250+1)
	identity := issue("system:node:"+n.name, "system:nodes")
	n.client = newClient(ctx, identity)
	listener := must(net.Listen("tcp", n.address+":0"))
	context.AfterFunc(ctx, func() { listener.Close() })
	go n.acceptPings(tls.NewListener(listener, &tls.Config{
		Certificates: []tls.Certificate{identity}, ClientAuth: tls.RequireAnyClientCert, SessionTicketsDisabled: true,
	}))
	n.write("POST", "/api/v1/nodes", nodeObject(n, listener.Addr().(*net.TCPAddr).Port))
	go n.renewLease()
	go n.runPods()
	go func() {
		for time.Sleep(rand.N(5 * time.Minute)); ctx.Err() == nil; time.Sleep(5 * time.Minute) {
			n.reportStatus()
		}
	}()
	return n
}

func (n *node) reportStatus() {
	n.write("PATCH", "/api/v1/nodes/"+n.name+"/status", `{"status":{"conditions":`+nodeConditions()+`}}`)
}

// watchCluster opens the watches from which an agent builds its routes and Service rules, and discards the events.
func (n *node) watchCluster(ctx context.Context) {
	c := &client{ctx: ctx, transport: n.transport}
	c.server.Store(n.server.Load())
	paths := []string{"/api/v1/services?", slicesPath, "/api/v1/nodes?"}
	if isKubernetes() {
		// Kubernetes gives these watches to kube-proxy and the network plug-in, which have their own identities.
		c = newClient(ctx, issue("network", "system:masters"))
	}
	for _, path := range paths {
		go c.follow(path, func(_ string, event []byte) { watchedBytes.Add(int64(len(event))) })
	}
}

// watchPolicies opens the watches of an agent whose pods admit the pods of one Deployment, and discards the events.
func (n *node) watchPolicies(namespace, peer string) {
	for _, path := range []string{
		"/apis/networking.k8s.io/v1/networkpolicies?outline=true&",
		"/api/v1/namespaces?outline=true&",
		"/api/v1/namespaces/" + namespace + "/pods?outline=true&labelSelector=app%3D" + peer + "&",
	} {
		go n.follow(path, func(_ string, event []byte) { watchedBytes.Add(int64(len(event))) })
	}
}

func (n *node) acceptPings(listener net.Listener) {
	for {
		connection, err := listener.Accept()
		if err != nil {
			return
		}
		go n.respondToPings(connection)
	}
}

func (n *node) respondToPings(connection net.Conn) {
	defer connection.Close()
	reader := bufio.NewReaderSize(connection, 128)
	if _, err := http.ReadRequest(reader); err != nil {
		return
	}
	io.WriteString(connection, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
	for {
		ping, err := reader.ReadByte()
		if err != nil {
			return
		}
		if n.ctx.Err() != nil {
			continue // A machine that loses power does not close its connections.
		}
		connection.Write([]byte{ping})
		n.pingedAt.Store(time.Now().UnixNano())
		if ping == 'r' && len(n.renewRequests) == 0 {
			n.renewRequests <- struct{}{}
		}
	}
}

func (n *node) isPinged() bool {
	return time.Since(time.Unix(0, n.pingedAt.Load())) < 1400*time.Millisecond
}

// renewLease follows the intervals of node-agent/src/node/lease.rs, or those of the kubelet.
func (n *node) renewLease() {
	const leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	last, reported := time.Now(), drainRevision.Load()
	_, lease := n.write("POST", leases, leaseObject(n.name, "", *reported))
	for n.ctx.Err() == nil {
		size := time.Duration(registeredNodes.Load())
		interval, reportInterval := max(time.Second, 2*size*time.Millisecond), 5*(size-10)*time.Millisecond
		if isKubernetes() {
			interval, reportInterval = 10*time.Second, time.Hour
		}
		var isDue bool
		select {
		case <-time.After(interval):
			isDue = !n.isPinged()
		case <-n.renewRequests:
			isDue = last.Unix()/30 != time.Now().Unix()/30
		}
		mayReport := reportInterval < 2500*time.Millisecond && time.Since(last) > reportInterval
		if isDue || mayReport && reported != drainRevision.Load() {
			last, reported = time.Now(), drainRevision.Load()
			path, status := leases+"/"+n.name, 0
			status, lease = n.call("lease", "PUT", path, leaseObject(n.name, field(lease, "resourceVersion"), *reported))
			if status != 200 {
				_, lease = n.call("get", "GET", path, "")
			}
		}
	}
}

func (n *node) runPods() {
	type pod struct {
		started   chan struct{}
		stopTimer *time.Timer
	}
	pods := map[string]*pod{}
	n.follow("/api/v1/pods?fieldSelector=spec.nodeName%3D"+n.name+"&", func(kind string, object []byte) {
		name, namespace := field(object, `"name`), field(object, "namespace")
		path := "/api/v1/namespaces/" + namespace + "/pods/" + name
		if kind == "DELETED" {
			delete(pods, path)
			return
		}
		p, weight := pods[path], int64(1)
		if !isLoad(namespace) {
			weight = 0 // Only the pods of the load's Deployments are counted.
		}
		if p == nil {
			p = &pod{started: make(chan struct{})}
			pods[path] = p
			// Trierarch sorts the members, so the pod's own UID follows that of its owner.
			uid := field(object, "uid")
			if !isKubernetes() {
				uid = field(object[bytes.Index(object, []byte("resourceVersion")):], "uid")
			}
			exits := has(object, `"restartPolicy":"Never"`)
			go func() {
				n.call("token", "POST", "/api/v1/namespaces/"+namespace+"/serviceaccounts/default/token",
					tokenRequest(name, uid))
				n.write("PATCH", path+"/status", runningStatus(n.address, podAddresses.Add(1)))
				if exits {
					n.write("PATCH", path+"/status", `{"status":{"phase":"Succeeded"}}`)
				}
				startedPods.Add(weight)
				n.running.Add(weight)
				close(p.started)
			}()
		}
		if !has(object, `deletionTimestamp":"`) {
			if has(object, `"status":"False"`) { // The node was taken for lost.
				go n.write("PATCH", path+"/status", `{"status":{"conditions":[{"type":"Ready","status":"True"}]}}`)
			}
			return
		}
		if p.stopTimer == nil {
			p.stopTimer = time.AfterFunc(5*time.Second, func() {
				<-p.started
				n.write("PATCH", path+"/status", `{"status":{"phase":"Succeeded"}}`)
				n.write("DELETE", path+"?gracePeriodSeconds=0", "")
				n.running.Add(-weight)
			})
		}
		// An agent keeps a pod of a Service for up to 5 s, until all nodes have stopped routing to it.
		isDrained := isKubernetes() || !has(object, `"served":"true"`) || has(object, "endpoints-left")
		if isDrained && p.stopTimer.Stop() {
			p.stopTimer.Reset(0)
		}
	})
}
