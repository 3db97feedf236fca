// Measures how long the assets in KUBEBUILDER_ASSETS take to start and stop. integration/suites/envtest runs it.
package main

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/go-logr/logr"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log"
)

const rounds = 5

var samples = map[string][]time.Duration{}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func measure(name string, step func()) {
	start := time.Now()
	step()
	samples[name] = append(samples[name], time.Since(start))
	if len(samples[name]) == rounds {
		slices.Sort(samples[name])
		fmt.Printf("%s: %d ms (median of %d)\n", name, samples[name][rounds/2].Milliseconds(), rounds)
	}
}

func main() {
	log.SetLogger(logr.Discard())
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	for range rounds {
		// envtest polls only every 100 ms, so the API server is also timed with faster polls.
		etcd, started := &envtest.Etcd{}, make(chan bool)
		check(etcd.Start())
		server := &envtest.APIServer{EtcdURL: etcd.URL, SecurePort: 6443}
		measure("API server until healthy", func() {
			go func() { check(server.Start()); close(started) }()
			for healthy := false; !healthy; {
				time.Sleep(2 * time.Millisecond)
				if response, err := client.Get("https://127.0.0.1:6443/healthz"); err == nil {
					healthy = response.StatusCode == http.StatusOK
					response.Body.Close()
				}
			}
		})
		<-started
		check(server.Stop())
		check(etcd.Stop())

		environment := &envtest.Environment{}
		measure("Environment.Start", func() { _, err := environment.Start(); check(err) })
		measure("Environment.Stop", func() { check(environment.Stop()) })
	}
}
