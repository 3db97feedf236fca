// The JSON of the objects that the benchmark writes.

package main

import (
	"fmt"
	"strings"
	"time"
)

const slicesPath = "/apis/discovery.k8s.io/v1/endpointslices?"

func timestamp() string { return time.Now().UTC().Format(time.RFC3339) }

func nodeObject(n *node, port int) string {
	const resources = `{"cpu":"8","memory":"32Gi","ephemeral-storage":"100Gi","pods":"110"}`
	return fmt.Sprintf(`{"apiVersion":"v1","kind":"Node","metadata":{"name":%[1]q,"labels":{
"kubernetes.io/hostname":%[1]q,"kubernetes.io/os":"linux","topology.kubernetes.io/zone":"zone-%[2]d"}},
"status":{"capacity":%[3]s,"allocatable":%[3]s,"conditions":%[4]s,
"addresses":[{"type":"InternalIP","address":%[5]q},{"type":"Hostname","address":%[1]q}],
"daemonEndpoints":{"kubeletEndpoint":{"Port":%[6]d}},"images":[{"names":["example.test/app:1"],"sizeBytes":1000000}],
"nodeInfo":{"containerRuntimeVersion":"trierarch://simulated","kubeletVersion":"v1.37.2","operatingSystem":"linux"}}}`,
		n.name, n.index%3, resources, nodeConditions(), n.address, port)
}

func nodeConditions() string {
	return fmt.Sprintf(`[{"type":"MemoryPressure","status":"False",%[1]s},
{"type":"DiskPressure","status":"False",%[1]s},{"type":"PIDPressure","status":"False",%[1]s},
{"type":"Ready","status":"True",%[1]s}]`,
		`"reason":"Simulated","message":"the node is simulated","lastHeartbeatTime":"`+timestamp()+`"`)
}

func leaseObject(name, version, applied string) string {
	return fmt.Sprintf(`{"apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{"name":%[1]q,
"resourceVersion":%[2]q,"annotations":{"trierarch.io/services-applied":%[3]q}},
"spec":{"holderIdentity":%[1]q,"leaseDurationSeconds":40,"renewTime":%[4]q}}`,
		name, version, applied, time.Now().UTC().Format("2006-01-02T15:04:05.000000Z"))
}

func tokenRequest(pod, uid string) string {
	return fmt.Sprintf(`{"apiVersion":"authentication.k8s.io/v1","kind":"TokenRequest","spec":{
"expirationSeconds":3607,"boundObjectRef":{"apiVersion":"v1","kind":"Pod","name":%q,"uid":%q}}}`, pod, uid)
}

func runningStatus(host string, serial int64) string {
	now, address := timestamp(), fmt.Sprintf("10.%d.%d.%d", 128+serial>>16, serial>>8&255, serial&255)
	return fmt.Sprintf(`{"status":{"phase":"Running","hostIP":%[1]q,"hostIPs":[{"ip":%[1]q}],"podIP":%[2]q,
"podIPs":[{"ip":%[2]q}],"startTime":%[3]q,"conditions":[{"type":"PodReadyToStartContainers",%[4]s},
{"type":"Initialized",%[4]s},{"type":"Ready",%[4]s},{"type":"ContainersReady",%[4]s}],
"containerStatuses":[{"name":"app","image":"example.test/app:1","imageID":"sha256:%064[5]x","ready":true,"started":true,
"containerID":"trierarch://%032[5]x","restartCount":0,"state":{"running":{"startedAt":%[3]q}}}]}}`,
		host, address, now, `"status":"True","lastTransitionTime":"`+now+`"`, serial)
}

const podSpec = `{"containers":[{"name":"app","image":"example.test/app:1",
"resources":{"requests":{"cpu":"10m","memory":"10M"}}}]}`

const oversizedPodSpec = `{"containers":[{"name":"app","image":"example.test/app:1",
"resources":{"requests":{"cpu":"100"}}}]}`

// podSpecWith adds members to podSpec. Each must be followed by a comma.
func podSpecWith(members string) string { return "{" + members + podSpec[1:] }

func podObject(name, members string) string {
	return fmt.Sprintf(`{"metadata":{"name":%q},"spec":%s}`, name, podSpecWith(members))
}

// placementRules returns three alternatives for podSpecWith: one pod of the Deployment per node, spreading over the
// zones, and affinity that selects namespaces by label and has no exact pod label.
func placementRules(app string) [3]string {
	const required = `{"requiredDuringSchedulingIgnoredDuringExecution":[{`
	own := fmt.Sprintf(`"labelSelector":{"matchLabels":{"app":%q}}`, app)
	return [3]string{
		`"affinity":{"podAntiAffinity":` + required + own + `,"topologyKey":"kubernetes.io/hostname"}]}},`,
		`"topologySpreadConstraints":[{` + own + `,"topologyKey":"topology.kubernetes.io/zone","maxSkew":1,
"whenUnsatisfiable":"DoNotSchedule"}],`,
		`"affinity":{"podAffinity":` + required + `"topologyKey":"topology.kubernetes.io/zone",
"labelSelector":{"matchExpressions":[{"key":"app","operator":"In","values":["of250-0","of250-1"]}]},
"namespaceSelector":{"matchLabels":{"kubernetes.io/metadata.name":"load-0"}}}]}},`,
	}
}

func jobObject(name string) string {
	return fmt.Sprintf(`{"apiVersion":"batch/v1","kind":"Job","metadata":{"name":%q},
"spec":{"completions":5,"parallelism":5,"template":{"spec":%s}}}`, name, podSpecWith(`"restartPolicy":"Never",`))
}

func volumeObject(name string) string {
	return fmt.Sprintf(`{"apiVersion":"v1","kind":"PersistentVolume","metadata":{"name":%[1]q},"spec":{
"storageClassName":"static","accessModes":["ReadWriteOnce"],"capacity":{"storage":"1Gi"},
"csi":{"driver":"example.test","volumeHandle":%[1]q}}}`, name)
}

func claimObject(name string) string {
	return fmt.Sprintf(`{"apiVersion":"v1","kind":"PersistentVolumeClaim","metadata":{"name":%q},"spec":{
"storageClassName":"static","accessModes":["ReadWriteOnce"],"resources":{"requests":{"storage":"1Gi"}}}}`, name)
}

func policyObject(app, peer string) string {
	return fmt.Sprintf(`{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{"name":%[1]q},"spec":{
"podSelector":{"matchLabels":{"app":%[1]q}},"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":%[2]q}}}]}]}}`,
		app, peer)
}

const daemonSetObject = `{"apiVersion":"apps/v1","kind":"DaemonSet","metadata":{"name":"daemon"},
"spec":{"selector":{"matchLabels":{"app":"daemon"}},"template":{"metadata":{"labels":{"app":"daemon"}},
"spec":` + podSpec + `}}}`

type deployment struct {
	namespace, name string
	replicas        int
	isServed        bool
}

// isLoad reports whether a namespace has the Deployments whose pods and endpoints are counted.
func isLoad(namespace string) bool { return strings.HasPrefix(namespace, "load-") }

// deploymentsOf returns the 3,000 pods that Kubernetes' load test puts into one namespace for every 100 nodes.
func deploymentsOf(namespace string) (all []deployment) {
	for _, group := range []struct{ count, replicas int }{{3, 250}, {25, 30}, {300, 5}} {
		for i := range group.count {
			all = append(all, deployment{namespace, fmt.Sprintf("of%d-%d", group.replicas, i), group.replicas, i%2 == 0})
		}
	}
	return all
}

func (d deployment) collection() string {
	return "/apis/apps/v1/namespaces/" + d.namespace + "/deployments"
}

func (d deployment) patch(body string) { admin.write("PATCH", d.collection()+"/"+d.name, body) }

func (d deployment) scale(replicas int) { d.patch(fmt.Sprintf(`{"spec":{"replicas":%d}}`, replicas)) }

func (d deployment) create() {
	if d.isServed {
		admin.write("POST", "/api/v1/namespaces/"+d.namespace+"/services", fmt.Sprintf(`{"apiVersion":"v1",
"kind":"Service","metadata":{"name":%[1]q},"spec":{"selector":{"app":%[1]q},"ports":[{"port":80}]}}`, d.name))
	}
	admin.write("POST", d.collection(), deploymentObject(d.name, d.replicas, d.isServed, podSpec))
}

func deploymentObject(name string, replicas int, isServed bool, spec string) string {
	return fmt.Sprintf(`{"apiVersion":"apps/v1","kind":"Deployment",
"metadata":{"name":%[1]q},"spec":{"replicas":%[2]d,"selector":{"matchLabels":{"app":%[1]q}},
"template":{"metadata":{"labels":{"app":%[1]q,"served":"%[3]t"}},"spec":%[4]s}}}`,
		name, replicas, isServed, spec)
}
