//go:build tools

// Package programs keeps the dependencies of integration/suites/gateway-conformance in go.mod.
package programs

import (
	_ "sigs.k8s.io/gateway-api/conformance"
	_ "sigs.k8s.io/gateway-api/conformance/echo-basic"
)
