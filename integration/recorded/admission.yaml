about: webhooks and admission policies
let:
  admission: /apis/admissionregistration.k8s.io/v1
  core: /api/v1/namespaces/reviewed
steps:
  - {do: POST /api/v1/namespaces, body: {metadata: {name: reviewed, labels: {reviewed: "yes"}}}}
  - {do: "POST ${core}/serviceaccounts", body: {metadata: {name: default}, automountServiceAccountToken: false}}
  - do: POST ${admission}/validatingwebhookconfigurations
    body: {metadata: {name: wrong}, webhooks: [{name: short, timeoutSeconds: 31, failurePolicy: Maybe, clientConfig: {url: "http://a"}, rules: [{operations: [GET]}]}]}
  - do: POST ${admission}/mutatingwebhookconfigurations
    body:
      metadata: {name: trail}
      webhooks:
        - name: a.example.org
          clientConfig: {url: "${webhook}/append/a", caBundle: "${bundle}"}
          reinvocationPolicy: IfNeeded
          sideEffects: None
          admissionReviewVersions: [v1]
          namespaceSelector: &here {matchLabels: {reviewed: "yes"}}
          rules: &maps [{operations: [CREATE, UPDATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}]
        - name: b.example.org
          clientConfig: {url: "${webhook}/append/b", caBundle: "${bundle}"}
          matchConditions: [{name: wanted, expression: has(object.data.b)}]
          sideEffects: None
          admissionReviewVersions: [v1beta1]
          namespaceSelector: *here
          rules: *maps
        - name: c.example.org
          clientConfig: {url: "${webhook}/replicas", caBundle: "${bundle}"}
          sideEffects: None
          admissionReviewVersions: [v1]
          namespaceSelector: *here
          rules: [{operations: [UPDATE], apiGroups: ["*"], apiVersions: ["*"], resources: ["*/scale"]}]
  - do: POST ${admission}/validatingwebhookconfigurations
    body:
      metadata: {name: watchful}
      webhooks:
        - name: tell.example.org
          clientConfig: {url: "${webhook}/tell", caBundle: "${bundle}"}
          sideEffects: None
          admissionReviewVersions: [v1]
          namespaceSelector: *here
          rules: [{operations: ["*"], apiGroups: ["*"], apiVersions: [v1], resources: [horizontalpodautoscalers, pods/*, "*/scale"]}]
        - name: deny.example.org
          clientConfig: {url: "${webhook}/deny", caBundle: "${bundle}"}
          sideEffects: None
          admissionReviewVersions: [v1]
          objectSelector: {matchLabels: {denied: "yes"}}
          rules: *maps
  - {do: "POST ${core}/configmaps?dryRun=All", until: not today, leave: {/details: empty as of every 403}, body: {metadata: {name: a, labels: {denied: "yes"}}, data: {a: ""}}}
  - {do: "POST ${core}/configmaps", body: {metadata: {name: a}, data: {most: "3"}}}
  - {do: "PATCH ${core}/configmaps/a", type: &merge application/merge-patch+json, body: {data: {b: ""}}}
  - {do: "POST /api/v1/namespaces/default/configmaps?dryRun=All", body: {metadata: {name: elsewhere}, data: {a: ""}}}
  - do: POST /apis/autoscaling/v2/namespaces/reviewed/horizontalpodautoscalers
    body: {metadata: {name: a}, spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}
  - {do: DELETE /apis/autoscaling/v2/namespaces/reviewed/horizontalpodautoscalers/a}
  - {do: "POST ${core}/pods", body: &pod {metadata: {name: a, labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}}
  - {do: "POST ${core}/pods/a/exec?command=ls&command=-l&stdout=true"}
  - {do: "POST ${core}/pods/a/eviction", body: {apiVersion: policy/v1, kind: Eviction, metadata: {name: a}}}
  - {do: "POST ${core}/replicationcontrollers", body: {metadata: {name: a}, spec: {template: *pod}}}
  - {do: "PATCH ${core}/replicationcontrollers/a/scale", type: *merge, body: {spec: {replicas: 2}}}
  - do: POST ${admission}/validatingadmissionpolicies
    body: {metadata: {name: wrong}, spec: {matchConstraints: {}, validations: [{expression: params.a}, {expression: "1", reason: Odd}]}}
  - do: POST ${admission}/validatingadmissionpolicies
    body:
      metadata: {name: few}
      spec:
        paramKind: {apiVersion: v1, kind: ConfigMap}
        matchConstraints: {namespaceSelector: *here, resourceRules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [secrets]}]}
        variables: [{name: most, expression: int(params.data.most)}]
        validations:
          - {expression: size(object.metadata.name) <= variables.most, messageExpression: "'at most %d in %s'.format([variables.most, namespaceObject.metadata.name])", reason: Forbidden}
          - {expression: "object.metadata.name != 'bad'"}
          - {expression: "object.metadata.name != 'err' || object.missing"}
          - {expression: "authorizer.requestResource.check('delete').allowed() && !authorizer.serviceAccount('a', 'b').group('').resource('pods').check('get').allowed()"}
  - do: POST ${admission}/validatingadmissionpolicybindings
    body: {metadata: {name: few}, spec: {policyName: few, validationActions: [Deny], paramRef: {name: a, parameterNotFoundAction: Deny}}}
  - {do: "POST ${core}/secrets?dryRun=All", until: at most, body: {metadata: {name: long}}}
  - {do: "POST ${core}/secrets", body: {metadata: {name: bad}}}
  - {do: "POST ${core}/secrets", body: {metadata: {name: err}}}
  - {do: "POST ${core}/secrets", body: {metadata: {name: ok}}}
  - {do: "PATCH ${admission}/validatingadmissionpolicybindings/few", type: *merge, body: {spec: {validationActions: [Warn]}}}
  - {do: "POST ${core}/secrets?dryRun=All", until: Validation failed, body: {metadata: {name: bad}}}
  - {do: "DELETE ${core}/configmaps/a"}
  - {do: "POST ${core}/secrets?dryRun=All", until: no params, body: {metadata: {name: a}}}
  - do: POST ${admission}/mutatingadmissionpolicies
    body:
      metadata: {name: sidecar}
      spec:
        reinvocationPolicy: Never
        matchConstraints: {namespaceSelector: *here, resourceRules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods]}]}
        mutations:
          - {patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'sidecar', image: 's:1'}]}}"}}
          - {patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a.b/n'), value: string(size(object.spec.containers))}]"}}
          - {patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'test', path: '/metadata/name', value: 'other'}, JSONPatch{op: 'remove', path: '/metadata/labels'}]"}}
  - {do: "POST ${admission}/mutatingadmissionpolicybindings", body: {metadata: {name: sidecar}, spec: {policyName: sidecar}}}
  - {do: "POST ${core}/pods?dryRun=All", until: "s:1", body: *pod}
  - {do: "GET ${admission}/validatingadmissionpolicies/few", accept: &table application/json;as=Table;g=meta.k8s.io;v=v1}
  - {do: "GET ${admission}/validatingadmissionpolicybindings/few", accept: *table}
