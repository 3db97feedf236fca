// The ordinary user of the benchmarks. An administrator skips RBAC and the fairness limits.
package main

import "encoding/json"

// becomeOrdinaryUser makes later connections use the token of a ServiceAccount whose rights come from a role binding.
func (s *server) becomeOrdinaryUser() {
	c := s.connect()
	defer c.Close()
	const accounts = "/api/v1/namespaces/default/serviceaccounts"
	c.call("POST", accounts, plain, []byte(`{"metadata":{"name":"bench"}}`))
	c.call("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", plain, []byte(`{"metadata":{"name":"bench"},
		"roleRef":{"apiGroup":"rbac.authorization.k8s.io","kind":"ClusterRole","name":"cluster-admin"},
		"subjects":[{"kind":"ServiceAccount","namespace":"default","name":"bench"}]}`))
	var response struct{ Status struct{ Token string } }
	must(0, json.Unmarshal(c.call("POST", accounts+"/bench/token", plain, []byte(`{"spec":{"expirationSeconds":86400}}`)), &response))
	// A master authorizes with the bindings that it has applied. A read waits until it has applied all earlier writes, and
	// new connections reach the other masters.
	for range 9 {
		other := s.connect()
		other.call("GET", accounts+"/bench", plain, nil)
		other.Close()
	}
	s.credentials, s.tls.Certificates = "Bearer "+response.Status.Token, nil
}
