// Starts the control plane as child processes, and issues certificates from its CA.

package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const podRange = "10.128.0.0/10"

var (
	servers   atomic.Pointer[[]string]
	processes sync.Map // *exec.Cmd by name
	authority tls.Certificate
	joinToken string
	key       = must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
)

func isKubernetes() bool { return *kubernetes != "" }

func url(offset int) string { return fmt.Sprintf("https://127.0.0.1:%d", *port+offset) }

func spawn(name, program, format string, values ...any) {
	command := exec.Command(must(filepath.Abs(program)), strings.Fields(fmt.Sprintf(format, values...))...)
	log := must(os.Create(filepath.Join(*work, name+".log")))
	command.Dir, command.Stdout, command.Stderr = *work, log, log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(0, command.Start())
	processes.Store(name, command)
	go func() {
		if err := command.Wait(); processes.CompareAndDelete(name, command) {
			output, _ := os.ReadFile(log.Name())
			must(0, fmt.Errorf("%s exited: %v\n%s", name, err, output[max(0, len(output)-2000):]))
		}
	}()
}

func kill(name any) {
	if command, found := processes.LoadAndDelete(name); found {
		await(func() bool { return command.(*exec.Cmd).Process.Kill() != nil })
	}
}

// issue returns a certificate from the cluster's CA. If there is no CA yet, it returns a new one.
func issue(user, group string) tls.Certificate {
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: user, Organization: []string{group}},
		NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(24 * time.Hour),
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true, IsCA: authority.Leaf == nil,
	}
	parent, signer := authority.Leaf, authority.PrivateKey
	if template.IsCA {
		parent, signer = template, key
	}
	der := must(x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer))
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: must(x509.ParseCertificate(der))}
}

func startMaster(index int, role string) {
	name := fmt.Sprintf("m%d", index+1)
	if help, _ := exec.Command(must(filepath.Abs(*trierarch)), "server", "--help").Output(); has(help, " --config ") {
		role += " --config /dev/null" // Earlier releases have no configuration file to ignore.
	}
	spawn(name, *trierarch, `server --name %s --data-dir %s --listen 127.0.0.1:%d --peer-listen 127.0.0.1:%d
		--pod-cidr %s %s`, name, name, *port+index, *port+3+index, podRange, role)
}

func startTrierarch() {
	startMaster(0, "--init")
	var bundle struct {
		Cluster map[string]string
		Token   string `json:"join_token"`
	}
	await(func() bool {
		text, _ := os.ReadFile(filepath.Join(*work, "m1/pki/bundle.json"))
		return json.Unmarshal(text, &bundle) == nil
	})
	authority = must(tls.X509KeyPair([]byte(bundle.Cluster["certificate_pem"]), []byte(bundle.Cluster["key_pem"])))
	joinToken = bundle.Token
}

func addMasters() {
	for index := 1; index <= 2; index++ {
		startMaster(index, "--join "+url(0)+" --token "+joinToken)
		c, server := newClient(context.Background(), issue("admin", "system:masters")), url(index)
		await(func() bool {
			c.server.Store(&server)
			status, _ := c.try("GET", "/readyz", "")
			return status == 200
		})
	}
	await(func() bool { return metric(`trierarch_raft_members{role="voter"}`) == 3 })
	servers.Store(&[]string{url(0), url(1), url(2)})
}

func startKubernetes() {
	authority = issue("ca", "ca")
	save := func(name string, content []byte) { must(0, os.WriteFile(filepath.Join(*work, name), content, 0o600)) }
	save("ca.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: authority.Leaf.Raw}))
	save("admin.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issue("a", "system:masters").Leaf.Raw}))
	save("key.pem", pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: must(x509.MarshalECPrivateKey(key))}))
	save("kubeconfig", fmt.Appendf(nil, `current-context: c
clusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}]
users: [{name: c, user: {client-certificate: admin.pem, client-key: key.pem}}]
contexts: [{name: c, context: {cluster: c, user: c}}]`, url(0)))
	etcd := fmt.Sprintf("http://127.0.0.1:%d", *port+1)
	spawn("etcd", *kubernetes+"/etcd", `--listen-client-urls %s --advertise-client-urls %s
		--listen-peer-urls http://127.0.0.1:%d --quota-backend-bytes 8000000000`, etcd, etcd, *port+2)
	spawn("kube-apiserver", *kubernetes+"/kube-apiserver", `--etcd-servers %s --secure-port %d --cert-dir pki
		--bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none --client-ca-file ca.pem
		--service-cluster-ip-range 10.96.0.0/16 --authorization-mode Node,RBAC
		--enable-admission-plugins NodeRestriction --service-account-issuer https://kubernetes.default.svc
		--service-account-key-file key.pem --service-account-signing-key-file key.pem`, etcd, *port)
}

// restartKubernetesControllers raises the rate limits, so that only the CPU limits them.
func restartKubernetesControllers() {
	for name, options := range map[string]string{
		"kube-controller-manager": "--root-ca-file ca.pem --allocate-node-cidrs --cluster-cidr " + podRange,
		"kube-scheduler":          "",
	} {
		kill(name)
		spawn(name, *kubernetes+"/"+name, `--kubeconfig kubeconfig --leader-elect=false --secure-port 0
			--kube-api-qps 5000 --kube-api-burst 5000 %s`, options)
	}
}
