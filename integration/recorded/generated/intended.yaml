# The differences that we intend. An entry applies if one of its `kinds` and one of its `differences` match, and so do
# `request`, `kubernetes` and `ours` if it has them. In these patterns, `*` stands for any text.
- kinds: ["*"]
  differences: ["response /items[]/apiVersion", "response /items[]/kind"]
  reason: The items of a list are sent exactly as they are stored, which makes lists cheap.
- kinds: ["*.resource.k8s.io"]
  differences: ["accepted *selectors[].cel.expression Invalid"]
  reason: Device selectors are never evaluated, and compiling them needs the CEL environment of the allocator.
- kinds: [ResourceClaim.resource.k8s.io]
  differences: ["extra-error spec.devices.*"]
  kubernetes: "*field is immutable*"
  reason: Both refuse to change the spec, and we also name the mistakes in the new value.
- kinds: [ResourceClaim.resource.k8s.io]
  differences: ["extra-error status.allocation.devices.*"]
  kubernetes: "*field cannot be modified once set*"
  reason: Both refuse to change an allocation, and we also name the mistakes in the new value.
- kinds: [ResourceClaim.resource.k8s.io]
  differences: ["extra-error spec.devices.requests[].firstAvailable[].*"]
  kubernetes: "*but multiple fields are set*"
  reason: Both refuse a request with `exactly` and `firstAvailable`, and we also name the mistakes inside them.
- kinds: [ResourceSlice.resource.k8s.io]
  differences: ["accepted spec Invalid"]
  kubernetes: "*only one of `sharedCounters` or `devices`*"
  request: "*/spec/sharedCounters=[]*"
  reason: Canonical storage cannot tell an empty list from none.
- kinds: ["*"]
  differences: ["extra-error patch", "missing-error - Invalid"]
  request: "JsonPatch*"
  kubernetes: the server rejected our request due to an error in our request
  reason: Both refuse a JSON patch that does not apply with 422, and ours adds a cause that names the failed operation.
- kinds: ["*"]
  differences: ["code 422 instead of 500 StrategicPatch*"]
  kubernetes: "*map: map[*"
  reason: An unknown directive or a missing merge key is the client's mistake, for which Kubernetes returns 500.
- kinds: [Binding, Pod]
  differences: ["code 400 instead of 500 Create*", "code 422 instead of 500 Create*"]
  ours: '"Binding * is invalid: target.*'
  reason: A Binding with an invalid target is the client's mistake, for which Kubernetes returns 500.
- kinds: ["*"]
  differences: ["code 200 instead of 500 Apply/scale"]
  kubernetes: "*request to convert CR to an invalid group/version: autoscaling/v1*"
  reason: Kubernetes fails on this valid request, because it tries to convert the Scale as if it were a custom object.
- kinds: [Service, "ValidatingAdmissionPolicy.*"]
  differences: ["code 404 instead of 201 Apply/status"]
  reason: >-
    A write to the status never creates an object. Kubernetes' source states the same rule, but does not enforce it for
    these kinds.
- kinds: ["*"]
  differences: ["response /metadata/resourceVersion", "stored /metadata/resourceVersion"]
  kubernetes: '"ALLOCATED"'
  ours: '"UNCHANGED"'
  reason: >-
    A write that changes nothing that a client can read is not stored. Kubernetes stores it if only its stored bytes
    differ, such as by empty labels or by a default that it adds on reading.
- kinds: ["*"]
  differences: ["response /metadata/resourceVersion"]
  request: "Update (dry run) /metadata/resourceVersion=*"
  ours: (absent)
  reason: >-
    An object that a dry run creates has no version. If the request is an update, Kubernetes repeats the version that
    the client sent, which the object never had.
- kinds: ["*"]
  differences: ["accepted metadata.generateName Invalid", "missing-error metadata.generateName Invalid"]
  request: "Update*"
  reason: >-
    The prefix has no effect once the object has a name, and earlier releases accept any value in an update. Kubernetes
    checks it again for some kinds only.
- kinds: ["APIService.*"]
  differences: ["accepted metadata.generateName Invalid"]
  reason: >-
    Kubernetes applies the rule for the whole name to the prefix, although the prefix is unused if there is a name. Both
    servers check the name.
- kinds: ["*"]
  differences:
    - response /endpoints
    - response /ports
    - response /rules
    - response /spec/limits
    - response /spec/rules[]/resourceRules[]/namespaces
    - response /status/currentMetrics
    - response /status/devices[]/conditions
    - response /status/images[]/names
    - response */devices/requests
    - response */podFailurePolicy/rules
    - response */projected/sources
  kubernetes: "null"
  ours: "[]"
  reason: >-
    These lists stay empty if they were sent empty, as in earlier releases, so programs that iterate over them keep
    working. Kubernetes' protobuf storage turns them into null, which its own OpenAPI schema does not allow.
- kinds: ["FlowSchema.*"]
  differences: ["response /metadata/generation"]
  request: "Update*/namespaces/0"
  reason: This list stays empty instead of becoming null, so the spec that clients read has changed.
- kinds: ["MutatingWebhookConfiguration.*", "NetworkPolicy.*", "ValidatingWebhookConfiguration.*"]
  differences: ["response /metadata/generation"]
  request: "Update* without */0"
  kubernetes: "2"
  ours: "1"
  reason: Kubernetes counts an empty list in place of none as a change, although it stores and returns the same spec.
- kinds: ["MutatingWebhookConfiguration.*", "ValidatingWebhookConfiguration.*"]
  differences: ["response /metadata/generation"]
  request: "Update* without */matchLabels/app"
  reason: Kubernetes counts an empty map in place of none as a change, although it stores and returns the same webhooks.
- kinds: ["NetworkPolicy.*"]
  differences: ["response /metadata/generation"]
  request: "*:[]*"
  reason: Kubernetes also counts an empty list in place of none as a change if a patch or an apply sends it.
- kinds: ["EndpointSlice.*", Pod, "ResourceClaim.*", "Role.*"]
  differences: ["response /metadata/managedFields/*"]
  request: "*Patch*:[{*:[]*"
  reason: >-
    Inside an atomic list, Kubernetes counts an empty list in place of none as a change and moves the ownership,
    although it stores the same value. Our canonical form does not tell the two apart.
- kinds: ["ResourceClaim.*"]
  differences: ["response /metadata/managedFields/Update,status,*"]
  request: 'JsonPatch/status*{"op":"remove","path":"/status/allocation/devices/results/0/*/0"}]'
  reason: This patch also leaves an empty list in place of none inside an atomic list, and changes nothing else.
- kinds: [ServiceAccount]
  differences: ["response /metadata/managedFields*"]
  ours: '*"v:*":{}*'
  reason: Kubernetes' field tracking fails on a list item without a key, and then records nothing of the whole write.
- kinds: ["SelfSubjectRulesReview.*"]
  differences: ["response /status/nonResourceRules[]/*", "response /status/resourceRules[]/*"]
  reason: The order of the rules is unspecified, and Kubernetes returns them in the order of a hash map.
- kinds: [Namespace]
  differences: ["response /metadata/finalizers[]"]
  request: "Delete*"
  kubernetes: '"foregroundDeletion"'
  ours: '"example.com/one"'
  reason: When a deletion adds a finalizer to a namespace, Kubernetes stores its finalizers in the order of a hash map.
- kinds: [Namespace]
  differences: ["response /metadata/finalizers[]"]
  request: "Delete*"
  kubernetes: '"example.com/one"'
  ours: '"foregroundDeletion"'
  reason: This is the other position of the same two finalizers.
- kinds: ["CSINode.*"]
  differences: ["response /metadata/managedFields/*/f:spec"]
  kubernetes: '{"f:drivers":{}}'
  reason: Both servers store an empty list of drivers as null. Our canonical form does not give that null an owner.
- kinds: ["MutatingWebhookConfiguration.*", "ValidatingWebhookConfiguration.*"]
  differences: ["response /metadata/generation"]
  request: '*"matchLabels":{}*'
  reason: Kubernetes also counts an empty map in place of none as a change if a patch sends it.
- kinds: ["*"]
  differences: ["accepted * TypeInvalid", "missing-error * TypeInvalid", "extra-error * Required"]
  request: "Apply*"
  kubernetes: '*must be of type object: "null"*'
  reason: >-
    When an apply removes the last member of an object, Kubernetes leaves a null that the client never sent, and then
    refuses it. We remove the object, and refuse that only if it is required.
- kinds: ["*"]
  differences: ["accepted * TypeInvalid"]
  kubernetes: '*must be of type byte: ""'
  reason: An empty string is valid base64, and earlier releases accept it.
- kinds: ["*"]
  differences: ["accepted <nil> Invalid"]
  kubernetes: "*some validation rules were not checked*"
  reason: This notice only accompanies another error, which is compared separately.
- kinds: [ConfigMap, Pod, "HorizontalPodAutoscaler.*", "CustomResourceDefinition.*", "ResourceSlice.*"]
  differences: &empty
    - accepted binaryData Forbidden
    - accepted spec.behavior.scaleDown.policies Required
    - accepted spec.validation.openAPIV3Schema.dependencies Forbidden
    - accepted spec Invalid
    - "* spec.ephemeralContainers[].* Forbidden"
    - code 201 instead of 403 Create /spec/overhead*
  request: "*=[]"
  reason: An empty list is the same as none in our canonical form. Kubernetes refuses it in these few fields.
- kinds: [ConfigMap, Pod, "CustomResourceDefinition.*"]
  differences: *empty
  request: "*={}"
  reason: An empty map is also the same as none.
- kinds: [ConfigMap, Pod, "HorizontalPodAutoscaler.*", "CustomResourceDefinition.*", "ResourceSlice.*"]
  differences: *empty
  request: "* without */0"
  reason: This request removes the only item of such a list.
- kinds: [ConfigMap, Pod, "CustomResourceDefinition.*"]
  differences: *empty
  request: "* without */cpu"
  reason: This request removes the only entry of such a map.
- kinds: ["Job.*", PodTemplate]
  differences:
    - "* spec.completionMode NotSupported"
    - accepted spec.podReplacementPolicy NotSupported
    - extra-error spec.backoffLimitPerIndex Invalid
    - accepted *.azureDisk.* NotSupported
    - accepted *.volumeMode NotSupported
    - response */azureDisk/fsType
  request: '*=""'
  reason: An empty string gets the field's default, so that the manifests that earlier releases accept keep working.
- kinds: [PodTemplate]
  differences: ["response */lifecycle", "response /metadata/generation"]
  request: "*stopSignal*"
  reason: The agent implements `stopSignal`, which Kubernetes drops unless a feature gate is on.
- kinds: [Pod]
  differences: ["code 403 instead of 500 Create /spec/runtimeClassName"]
  reason: An empty class name is the client's mistake, for which Kubernetes returns 500.
- kinds: [Service]
  differences:
    - response /spec/healthCheckNodePort
    - response /spec/ports[]/nodePort
    - refused spec.ports[].nodePort Invalid
    - code 500 instead of 422 Create /spec/healthCheckNodePort
  request: "*(dry run)*"
  reason: >-
    Our dry run responds as the real request would. That of Kubernetes skips the allocator's checks and returns ports
    outside the range.
- kinds: ["HorizontalPodAutoscaler.*"]
  differences: ["response *autoscaling.alpha.kubernetes.io/current-metrics", "response *.trierarch.io/currentMetrics"]
  reason: >-
    Both servers keep the metrics that version v1 lacks in an internal annotation. Ours keeps the name and format of
    earlier releases.
- kinds: ["CustomResourceDefinition.*"]
  differences:
    - extra-error spec.versions[].additionalPrinterColumns*
    - extra-error spec.versions[].selectableFields*
    - extra-error spec.versions[].subresources*
    - missing-error spec.additionalPrinterColumns*
    - missing-error spec.selectableFields*
    - missing-error spec.subresources*
    - missing-error spec.version Invalid
  reason: Both refuse, and we name the field in the manifest. Kubernetes names one that only its internal type has.
- kinds: ["CustomResourceDefinition.*"]
  differences: ["code 4* instead of 4* */openAPIV3Schema/dependencies/*"]
  reason: Both refuse `dependencies`, whatever it holds. They differ only in whether decoding or validation does.
- kinds: ["CustomResourceDefinition.*"]
  differences: ["code 400 instead of 201 Create */openAPIV3Schema/items"]
  reason: Kubernetes silently discards an `items` that is neither a schema nor a list.
- kinds: ["CustomResourceDefinition.*"]
  differences:
    - refused spec.names.kind Invalid
    - refused spec.scope Invalid
    - extra-error spec.names.kind Invalid
    - extra-error spec.scope Invalid
  ours: "*field is immutable*"
  reason: Our definitions are established at once. Kubernetes allows these changes in the moment before it does that.
- kinds: ["CustomResourceDefinition.*", "APIService.*"]
  differences:
    - extra-error metadata.name Invalid
    - extra-error spec.version Required
    - extra-error spec.versions[].name *
    - missing-error spec.version Invalid
    - missing-error spec.versions[].name Invalid
  reason: Both refuse a missing or repeated name. We call it that, or add which name is expected.
- kinds: ["*"]
  differences:
    - extra-error spec.conversion.webhook.clientConfig.service.*
    - extra-error webhooks[].clientConfig.service.*
    - extra-error spec.validation.openAPIV3Schema.x-kubernetes-validations[].*
    - extra-error spec.mutations[].jsonPatch.expression Invalid
    - extra-error spec.volumeClaimTemplates[].spec.* Required
    - extra-error endpoints[].addresses Invalid
    - extra-error preemptionPolicy *
    - extra-error spec.owner Invalid
  reason: Both refuse the request. Kubernetes stops at one mistake in these fields, and we also name the others.
- kinds: ["CustomResourceDefinition.*", Pod]
  differences:
    - missing-error status.storedVersions Invalid
    - missing-error *.optionalOldSelf Invalid
    - missing-error status.podIPs Invalid
  reason: Both refuse the request and name the mistake. Kubernetes adds an error that only follows from it.
- kinds: ["MutatingWebhookConfiguration.*"]
  differences: ["missing-error webhooks[].clientConfig.service.name* Required"]
  reason: Kubernetes reports a missing name as a missing namespace, and the reverse.
- kinds: ["MutatingAdmissionPolicy.*", "ValidatingAdmissionPolicy.*"]
  differences: ["refused spec.variables[].name Duplicate"]
  reason: Kubernetes documents these names as unique but does not check that, so one variable silently hides another.
- kinds: ["ResourceClaim.*"]
  differences: ["* *.adminAccess Forbidden"]
  reason: A claim grants no access here, because no device is ever allocated.
- kinds: ["CustomResourceDefinition.*"]
  differences: ["response /metadata/managedFields/*/f:conversion/f:webhook"]
  ours: (absent)
  reason: Neither server stores an empty `webhook`, but Kubernetes still records an owner for it.
- kinds: ["ResourceSlice.*"]
  differences: ["response /metadata/generation"]
  kubernetes: "2"
  ours: "1"
  reason: Kubernetes counts a change of a disabled field, although it drops the field.
- kinds: ["ResourceSlice.*"]
  differences: ["response /metadata/generation"]
  request: "*Patch*compatibilityGroups*"
  reason: Kubernetes also counts a patch of a disabled field.
- kinds: [PersistentVolumeClaim]
  differences: ["extra-error spec Forbidden"]
  request: "*/spec/resources/requests*"
  kubernetes: "*spec.resources[storage]: Required value*"
  reason: Both refuse to remove the size. Kubernetes adds this error if the requests are absent, but not if they are empty.
