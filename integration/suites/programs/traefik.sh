# Traefik implements the Gateway API. It reports the status of Gateways and routes, and sends requests to the pods that
# it finds in EndpointSlices.

fetch_traefik() {
  need go
  add_conda_program traefik 3.7.1
  ln -s "$(module_dir sigs.k8s.io/gateway-api@v1.5.1)/config/crd/standard" gateway-api
}

via_gateway() { request --header "Host: $1" "http://$node:30080/who"; }

test_traefik() {
  build_image traefik traefik:test
  kubectl apply --server-side -f gateway-api/ >/dev/null
  kubectl wait --for condition=Established customresourcedefinitions --all >/dev/null
  kubectl apply -f "$here/traefik.yaml" >/dev/null
  expect 'Traefik accepts the GatewayClass' True kubectl get gatewayclass traefik
  expect 'it programs the Gateway' True kubectl -n traefik-system get gateway web
  expect 'it refuses a backend in another namespace' RefNotPermitted kubectl -n traefik-system get httproute site -o yaml

  kubectl create -f - >/dev/null <<EOF
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: {name: gateway, namespace: site}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: traefik-system}]
  to: [{group: "", kind: Service}]
EOF
  expect 'with a ReferenceGrant, it routes and rewrites a request' first-version via_gateway site.test
  expect 'another host has no route' '404 page not found' via_gateway other.test
  kubectl -n site patch deployment site -p '{"spec": {"template": {"spec": {"hostname": "second-version"}}}}' >/dev/null
  expect 'it follows a rollout' second-version via_gateway site.test

  expect "the Gateway API's validation rules apply" 'value must be an absolute path' \
    kubectl -n traefik-system patch httproute site --dry-run=server --type json \
    -p '[{"op": "replace", "path": "/spec/rules/0/matches/0/path/value", "value": "relative"}]'
  "$program" raft step-down >/dev/null
  kubectl -n traefik-system delete httproute site >/dev/null
  expect 'after a change of leader, it removes a deleted route' '404 page not found' via_gateway site.test
}
