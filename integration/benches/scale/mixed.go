// The phases that add network policies, Jobs, claims, affinity and unschedulable pods to the Deployments. Their objects
// remain, so the later phases have them too.

package main

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	mixedNamespace = "/namespaces/mixed"
	mixedPods      = "/api/v1" + mixedNamespace + "/pods"
	mixedClaims    = "/api/v1" + mixedNamespace + "/persistentvolumeclaims"
	attachments    = "/apis/storage.k8s.io/v1/volumeattachments"
	// The number of objects that may have been created without having reached their goal.
	outstandingMax = 100
)

func runMixedPhases() {
	admin.write("POST", "/api/v1/namespaces", `{"metadata":{"name":"mixed"}}`)
	awaitObject("/api/v1" + mixedNamespace + "/serviceaccounts/default")
	phase(fmt.Sprintf("create %d NetworkPolicies", *size/10), createPolicies)
	phase(fmt.Sprintf("run %d Jobs of 5 pods", *size/5), runJobs)
	phase(fmt.Sprintf("bind and attach %d claims", *size), bindClaims)
	phase(fmt.Sprintf("delete %d claims", *size/10), deleteClaims)
	phase(fmt.Sprintf("start %d pods with affinity or spreading", *size/100*90), startWithAffinity)
	phase(fmt.Sprintf("create %d unschedulable pods", *size/5), createUnschedulable)
	phase("churn with these objects", churn)
	settle()
}

// untilEach calls begin for the names PREFIX-0 and so on, and waits until each of these objects in a collection has an
// event that isDone accepts. It records the times under the name series.
func untilEach(series, collection, prefix string, count int, begin func(index int, name string),
	isDone func(kind string, object []byte) bool) {
	var beganAt sync.Map
	var outstanding atomic.Int64
	watcher, stop := admin.withCancel()
	defer stop()
	finish := func(name string) {
		if began, found := beganAt.LoadAndDelete(name); found {
			record(series, began.(time.Time))
			outstanding.Add(-1)
		}
	}
	// The watch starts at this version, so that it cannot miss a deletion.
	_, list := admin.call("list", "GET", collection+"?limit=1", "")
	go watcher.followFrom(collection+"?", field(list, "resourceVersion"), func(kind string, object []byte) {
		if isDone(kind, object) {
			finish(field(after(object, `"metadata":`), `"name`))
		}
	})
	inParallel(count, func(index int) {
		await(func() bool { return outstanding.Load() < outstandingMax })
		name := fmt.Sprintf("%s-%d", prefix, index)
		outstanding.Add(1)
		beganAt.Store(name, time.Now())
		begin(index, name)
	})
	await(func() bool { return outstanding.Load() == 0 })
}

func contains(text string) func(string, []byte) bool {
	return func(_ string, object []byte) bool { return has(object, text) }
}

// createPolicies gives ten Deployments in each namespace a policy that admits the pods of another Deployment.
func createPolicies() {
	inParallel(*size/10, func(index int) {
		admin.write("POST", fmt.Sprintf("/apis/networking.k8s.io/v1/namespaces/load-%d/networkpolicies", index/10),
			policyObject(fmt.Sprintf("of30-%d", index%10), "of250-0"))
	})
	for _, n := range nodes[:min(*watchers, *size)] {
		n.watchPolicies(fmt.Sprintf("load-%d", n.index%(*size/100)), "of250-0")
	}
	awaitQuietWatchers()
}

func runJobs() {
	const jobs = "/apis/batch/v1" + mixedNamespace + "/jobs"
	untilEach("Job to Complete", jobs, "job", *size/5, func(_ int, name string) {
		admin.write("POST", jobs, jobObject(name))
	}, contains(`"type":"Complete"`))
}

// bindClaims creates free CSI volumes, and a claim and a pod for each. It also acts as the driver's attacher.
func bindClaims() {
	var attached atomic.Int64
	set := sum(&attached)
	go admin.follow(attachments+"?", func(kind string, object []byte) {
		name := field(object, `"name`)
		if has(object, `"attached":true`) {
			set(name, 1)
		} else if kind != "DELETED" {
			go admin.write("PATCH", attachments+"/"+name+"/status", `{"status":{"attached":true}}`)
		}
	})
	untilEach("claim to Bound", mixedClaims, "data", *size, func(_ int, name string) {
		admin.write("POST", "/api/v1/persistentvolumes", volumeObject(name))
		admin.write("POST", mixedClaims, claimObject(name))
		admin.write("POST", mixedPods, podObject(name,
			fmt.Sprintf(`"volumes":[{"name":"data","persistentVolumeClaim":{"claimName":%q}}],`, name)))
	}, contains(`"phase":"Bound"`))
	note("all are bound after %.1f s", time.Since(current.began).Seconds())
	await(func() bool { return attached.Load() >= int64(*size) })
}

func deleteClaims() {
	untilEach("claim to deleted", mixedClaims, "data", *size/10, func(_ int, name string) {
		admin.write("DELETE", mixedPods+"/"+name, "")
		admin.write("DELETE", mixedClaims+"/"+name, "")
	}, func(kind string, _ []byte) bool { return kind == "DELETED" })
}

// startWithAffinity creates a Deployment of 30 pods with each of the placement rules for every 100 nodes.
func startWithAffinity() {
	collection := deployment{namespace: "mixed"}.collection()
	untilEach("Deployment to ready", collection, "placed", *size/100*3, func(index int, name string) {
		admin.write("POST", collection, deploymentObject(name, 30, false, podSpecWith(placementRules(name)[index%3])))
	}, contains(`"readyReplicas":30`))
}

// createUnschedulable creates pods that fit on no node. The scheduler retries them during all later phases.
func createUnschedulable() {
	untilEach("create to Unschedulable", mixedPods, "large", *size/5, func(_ int, name string) {
		admin.write("POST", mixedPods, fmt.Sprintf(`{"metadata":{"name":%q},"spec":%s}`, name, oversizedPodSpec))
	}, contains(`"reason":"Unschedulable"`))
}
