// Measures a control plane under the load of a large cluster. The script run builds and starts this program.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

var (
	trierarch  = flag.String("trierarch", "", "Trierarch executable to measure")
	kubernetes = flag.String("kubernetes", "", "directory with the Kubernetes programs to measure instead")
	work       = flag.String("work", "", "empty directory for data and logs")
	port       = flag.Int("port", 17870, "first of six ports on 127.0.0.1")
	size       = flag.Int("nodes", 500, "number of nodes, a multiple of 100")
	watchers   = flag.Int("watchers", 10, "nodes that always watch Services, EndpointSlices and Nodes")
	extra      = flag.Int("extra-watchers", 200, "further such nodes, during a second phase of churn")
	isAlone    = flag.Bool("one-master", false, "stop before the phases with three masters")
	isShort    = flag.Bool("failover", false, "only start the pods, add two masters and change the leader (Trierarch only)")
	isMixed    = flag.Bool("mixed", true, "add policies, Jobs, claims, affinity and unschedulable pods (Trierarch only)")
	period     = flag.Duration("period", 30*time.Second, "length of the idle phase and of each phase of churn")
	limit      = flag.Duration("limit", 20*time.Minute, "time after which the run stops")
	memoryMax  = flag.Float64("memory", 14000, "MiB of the control plane's memory at which the run stops")

	admin           *client
	nodes           []*node
	deployments     []deployment
	pods, endpoints int64
)

func main() {
	flag.Parse()
	if (*trierarch != "") == isKubernetes() || *work == "" || *size < 100 || *size%100 != 0 {
		flag.Usage()
		os.Exit(2)
	}
	// A second thread would spend CPU time on looking for work.
	runtime.GOMAXPROCS(1)
	// With 5,000 nodes, a garbage collection delays this program's requests by a second or two, which would be
	// reported as the server's latency. It therefore runs between the phases, and within one only at this limit.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(int64(500+*size*3/2) << 20)
	go enforceLimits()
	phase("start", start)
	term := metric("trierarch_raft_term")
	phase(fmt.Sprintf("register %d nodes", *size), register)
	isProbing.Store(true)
	phase(fmt.Sprintf("create %d Deployments with %d pods and %d endpoints", len(deployments), pods, endpoints), fill)
	if *isShort && !isKubernetes() {
		phase("add two masters", addMasters)
		changeLeaders()
		exit(0)
	}
	phase("churn", churn)
	if *extra > 0 {
		churnWithWatchers()
	}
	isProbing.Store(false)
	settle()
	phase("idle", func() { time.Sleep(*period) })
	isProbing.Store(true)
	phase("list all pods in pages of 500", listPods)
	phase("rollout", rollOut)
	phase(fmt.Sprintf("lose %d nodes", *size/10), loseNodes)
	phase("start a DaemonSet", startDaemonSet)
	if *isMixed && !isKubernetes() {
		runMixedPhases()
	}
	if *isAlone {
		exit(0)
	}
	if isKubernetes() {
		restartKubernetesControllers()
		phase("restart the controllers and the scheduler", func() { awaitControllers("canary") })
		exit(0)
	}
	phase("add two masters", addMasters)
	phase("rollout with three masters", rollOut)
	note("elections caused by load: %.0f", metric("trierarch_raft_term")-term)
	changeLeaders()
	exit(0)
}

func start() {
	initialRevision := "0"
	drainRevision.Store(&initialRevision)
	servers.Store(&[]string{url(0)})
	if isKubernetes() {
		startKubernetes()
	} else {
		startTrierarch()
	}
	admin = newClient(context.Background(), issue("admin", "system:masters"))
	awaitObject("/readyz")
	if isKubernetes() {
		restartKubernetesControllers()
	}
	for index := range *size / 100 {
		namespace := fmt.Sprintf("load-%d", index)
		admin.write("POST", "/api/v1/namespaces", `{"metadata":{"name":"`+namespace+`"}}`)
		awaitObject("/api/v1/namespaces/" + namespace + "/serviceaccounts/default")
		deployments = append(deployments, deploymentsOf(namespace)...)
	}
	rand.New(rand.NewPCG(1, 1)).Shuffle(len(deployments), func(i, j int) {
		deployments[i], deployments[j] = deployments[j], deployments[i]
	})
	for _, d := range deployments {
		if pods += int64(d.replicas); d.isServed {
			endpoints += int64(d.replicas)
		}
	}
}

func register() {
	nodes = make([]*node, *size)
	inParallel(*size, func(index int) {
		nodes[index] = startNode(index)
		registeredNodes.Add(1)
	})
	for _, n := range nodes[:min(*watchers, *size)] {
		n.watchCluster(n.ctx)
	}
	go observeNodes()
	go observeEndpoints()
	go probe()
	await(func() bool { return usableNodes.Load() == int64(*size) })
}

// startPods calls change for each Deployment as fast as their pods start, with about 500 pods outstanding.
func startPods(all []deployment, change func(deployment)) {
	var wanted atomic.Int64
	wanted.Store(startedPods.Load())
	inParallel(len(all), func(index int) {
		await(func() bool { return wanted.Load()-startedPods.Load() < 500 })
		wanted.Add(int64(all[index].replicas))
		change(all[index])
	})
	await(func() bool { return startedPods.Load() >= wanted.Load() })
	note("all pods have started after %.1f s", time.Since(current.began).Seconds())
	settle()
}

func fill() { startPods(deployments, deployment.create) }

// churn creates 10 pods and deletes 10 pods per second, by scaling Deployments up and down again.
func churn() {
	var changes sync.WaitGroup
	for index := range int(period.Seconds() * 10) {
		d := deployments[index%len(deployments)]
		changes.Go(func() {
			d.scale(d.replicas + 1)
			time.Sleep(time.Second)
			d.scale(d.replicas)
		})
		time.Sleep(100 * time.Millisecond)
	}
	changes.Wait()
}

func churnWithWatchers() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	added := nodes[max(0, *size-*extra):]
	phase(fmt.Sprintf("add %d watchers", len(added)), func() {
		for _, n := range added {
			n.watchCluster(ctx)
		}
		awaitQuietWatchers()
	})
	phase("churn with these watchers", churn)
}

func awaitQuietWatchers() {
	for before := int64(-1 << 30); watchedBytes.Load()-before > 1<<20; time.Sleep(time.Second) {
		before = watchedBytes.Load()
	}
}

func listPods() {
	for token, isFirst := "", true; isFirst || token != ""; isFirst = false {
		_, page := admin.call("page", "GET", "/api/v1/pods?limit=500&continue="+token, "")
		token = field(page, `"continue`)
	}
}

func startDaemonSet() {
	const sets = "/apis/apps/v1/namespaces/kube-system/daemonsets"
	admin.write("POST", sets, daemonSetObject)
	await(func() bool {
		_, set := admin.try("GET", sets+"/daemon", "")
		return int(number(after(set, `"numberReady":`))) >= *size-*size/10
	})
}

// rollOut replaces two pods for each node.
func rollOut() {
	count, replaced := 0, 0
	for ; replaced < 2**size; count++ {
		replaced += deployments[count].replicas
	}
	note("%d pods of %d Deployments", replaced, count)
	patch := `{"spec":{"template":{"metadata":{"annotations":{"restarted":"` + timestamp() + `"}}}}}`
	startPods(deployments[:count], func(d deployment) { d.patch(patch) })
}

func loseNodes() {
	// A probe that is scheduled to a lost node would never start.
	isProbing.Store(false)
	defer isProbing.Store(true)
	lost := nodes[*size-*size/10:]
	for _, n := range lost {
		n.stop()
	}
	await(func() bool { return unknownNodes.Load() >= int64(len(lost)) })
	note("all are marked after %.1f s", time.Since(current.began).Seconds())
	// Kubernetes replaces the pods only after their toleration of 300 s.
	if !isKubernetes() {
		settle()
	}
}

func awaitControllers(name string) {
	deployment{"default", name, 1, false}.create()
	note("the API accepts a Deployment after %.1f s", time.Since(current.began).Seconds())
	for _, phase := range []string{"", "Running"} {
		await(func() bool {
			_, list := admin.try("GET", "/api/v1/namespaces/default/pods?labelSelector=app%3D"+name, "")
			return has(list, `"phase":"`+phase)
		})
		note("its pod is %s after %.1f s", cmp.Or(phase, "created"), time.Since(current.began).Seconds())
	}
}

func settle() {
	began := time.Now()
	await(func() bool { return isSettled() || time.Since(began) > 2*time.Minute })
	if !isSettled() {
		note("NOT SETTLED: %d of %d endpoints are ready", readyEndpoints.Load(), endpoints)
	}
}

// isSettled reports whether exactly the wanted pods run on live nodes and are ready in their EndpointSlices.
func isSettled() bool {
	running := int64(0)
	for _, n := range nodes {
		if n.ctx.Err() == nil {
			running += n.running.Load()
		}
	}
	return running == pods && readyEndpoints.Load() == endpoints
}

func inParallel(count int, run func(index int)) {
	var next atomic.Int64
	var workers sync.WaitGroup
	for range 16 {
		workers.Go(func() {
			for index := int(next.Add(1)); index <= count; index = int(next.Add(1)) {
				run(index - 1)
			}
		})
	}
	workers.Wait()
}

func await(condition func() bool) {
	for !condition() {
		time.Sleep(50 * time.Millisecond)
	}
}

func awaitObject(path string) {
	await(func() bool { status, _ := admin.try("GET", path, ""); return status == 200 })
}

func enforceLimits() {
	deadline := time.Now().Add(*limit)
	for now := range time.Tick(time.Second) {
		if _, memory, _ := usage(); memory > *memoryMax || now.After(deadline) {
			note("stopped at the limit of time or memory, with %d ready endpoints", readyEndpoints.Load())
			report()
			exit(1)
		}
	}
}

func exit(status int) {
	for name := range processes.Range {
		kill(name)
	}
	os.Exit(status)
}

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		exit(1)
	}
	return value
}
