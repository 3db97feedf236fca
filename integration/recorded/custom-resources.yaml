about: CustomResourceDefinitions, and objects that are pruned, defaulted, checked, applied, scaled, selected and converted
managedFields: true
let:
  definitions: /apis/apiextensions.k8s.io/v1/customresourcedefinitions
  widgets: /apis/apps.example.org/v1/namespaces/custom/widgets
  v1: /apis/paint.example.org/v1/cans
  v2: /apis/paint.example.org/v2/cans
steps:
  - {do: POST /api/v1/namespaces, body: {metadata: {name: custom}}}
  - do: POST ${definitions}
    leave: &at-once {/status: established with the write, /metadata/managedFields: no second writer}
    body:
      metadata: {name: widgets.apps.example.org, namespace: of-a-chart}
      spec:
        group: apps.example.org
        scope: Namespaced
        names: {plural: widgets, kind: Widget, listKind: Widgetry, shortNames: [wi], categories: [toys]}
        versions:
          - name: v1
            served: true
            storage: true
            subresources: {status: {}, scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}}
            selectableFields: [{jsonPath: .spec.mode}]
            additionalPrinterColumns:
              - {name: Size, type: integer, jsonPath: .spec.size}
              - {name: Port, type: string, priority: 1, jsonPath: '.spec.ports[?(@.name=="b")].number'}
              - {name: Tags, type: string, jsonPath: .spec.tags}
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  status: {type: object, properties: {size: {type: integer}, selector: {type: string}}}
                  spec:
                    type: object
                    required: [id]
                    x-kubernetes-validations:
                      - {rule: "self.mode != 'off' || self.size == 0"}
                      - {rule: self.size != 9, messageExpression: "'not for ' + self.id", reason: FieldValueForbidden, fieldPath: .size}
                    properties:
                      id: {type: string, minLength: 2, maxLength: 5, pattern: '^\w+$', x-kubernetes-validations: [{rule: self == oldSelf, message: is fixed}]}
                      size: {type: integer, default: 1, minimum: 0, maximum: 10}
                      share: {type: number, multipleOf: 0.5, minimum: 0, exclusiveMinimum: true}
                      mode: {type: string, enum: ["on", "off"], default: "on"}
                      note: {type: string, nullable: true}
                      since: {type: string, format: date-time}
                      target: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}
                      free: {type: object, x-kubernetes-preserve-unknown-fields: true}
                      inner: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
                      counts: {type: object, maxProperties: 2, additionalProperties: {type: integer}}
                      tags: {type: array, minItems: 1, maxItems: 2, x-kubernetes-list-type: set, items: {type: string}}
                      either: {type: object, properties: {a: {type: string}, b: {type: string}}, oneOf: [{required: [a]}, {required: [b]}]}
                      ports:
                        type: array
                        x-kubernetes-list-type: map
                        x-kubernetes-list-map-keys: [name]
                        items: {type: object, required: [name], properties: {name: {type: string}, number: {type: integer, default: 80}}}
  - {do: "GET ${widgets}", until: Widgetry, leave: &list {/metadata/continue: left out when it is empty}}
  - {do: "GET ${definitions}/widgets.apps.example.org", leave: {/metadata/managedFields: no second writer}}
  - do: GET /apis/apps.example.org/v1
    leave: {/resources/*/verbs: sorted, /resources/0/storageVersionHash: not told, /resources/1: sorted, /resources/2: sorted}
  - do: POST ${widgets}
    body:
      apiVersion: apps.example.org/v1
      kind: Widget
      metadata: {name: a, odd: 1}
      spec: {id: aa, size: null, note: null, since: null, share: 2.0, target: 5%, unknown: 1, free: {x: {y: 1}}, tags: [t], ports: [{name: b, other: 1}]}
      status: {size: 3}
  - {do: "POST ${widgets}?fieldValidation=Strict", body: {apiVersion: apps.example.org/v1, kind: Widget, metadata: {name: b}, spec: {id: aa, x: 1}}}
  - {do: "POST ${widgets}", body: {apiVersion: apps.example.org/v2, kind: Widget, metadata: {name: b}}}
  - do: POST ${widgets}
    body:
      apiVersion: apps.example.org/v1
      kind: Widget
      metadata: {name: b}
      spec: {size: 11, share: -0.5, mode: up, since: today, note: 1, counts: {a: x}, tags: [a, a, b], ports: [{name: a}, {name: a}], inner: {}}
  - {do: "POST ${widgets}", body: {apiVersion: apps.example.org/v1, kind: Widget, metadata: {name: b}, spec: {id: "a-b", share: 0.7, tags: [], either: {a: a, b: b}}}}
  - {do: "POST ${widgets}", body: {apiVersion: apps.example.org/v1, kind: Widget, metadata: {name: b}, spec: {id: toolong, either: {}, counts: {a: 1, b: 1, c: 1}}}}
  - {do: "PATCH ${widgets}/a", type: &merge application/merge-patch+json, body: {spec: {id: bb, size: 9, mode: "off"}}}
  - {do: "PATCH ${widgets}/a", type: application/strategic-merge-patch+json, body: {}}
  - {do: "PUT ${widgets}/a", body: {apiVersion: apps.example.org/v1, kind: Widget, metadata: {name: a}, spec: {id: aa}}}
  - {do: "PATCH ${widgets}/a/status", type: *merge, body: {metadata: {labels: {a: b}}, spec: {size: 2}, status: {size: 4, selector: a=b}}}
  - {do: "PATCH ${widgets}/a/scale", type: *merge, body: {spec: {replicas: 5}}, leave: {/metadata/managedFields: told with the object}}
  - do: PATCH ${widgets}/a?fieldManager=other
    type: &apply application/apply-patch+yaml
    body: {apiVersion: apps.example.org/v1, kind: Widget, metadata: {name: a}, spec: {ports: [{name: c}], tags: [u], free: {x: {z: 1}}}}
  - {do: "PATCH ${widgets}/a?fieldManager=other", type: *apply, body: {apiVersion: apps.example.org/v1, kind: Widget, metadata: {name: a}, spec: {share: 3}}}
  - {do: "PATCH ${widgets}/c?fieldManager=other", type: *apply, body: {apiVersion: apps.example.org/v1, kind: Widget, metadata: {name: c}, spec: {id: cc, mode: "off", size: 0}}}
  - do: PATCH ${widgets}/d?fieldManager=other&fieldValidation=Strict
    type: *apply
    text: "apiVersion: apps.example.org/v1\nkind: Widget\nmetadata: {name: d}\nspec: {id: aa, id: bb}"
  - {do: "GET ${widgets}?fieldSelector=spec.mode=off", leave: *list}
  - {do: "GET ${widgets}?fieldSelector=spec.id=cc"}
  - {do: "GET ${widgets}?includeObject=None", accept: application/json;as=Table;g=meta.k8s.io;v=v1}
  # a stricter schema with a new default: what is stored shows the default, and stays valid until it is touched
  - do: PATCH ${definitions}/widgets.apps.example.org
    type: application/json-patch+json
    leave: *at-once
    body:
      - {op: add, path: /spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/size/maximum, value: 3}
      - {op: add, path: /spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/added, value: {type: string, default: later}}
  - {do: "GET ${widgets}/c", until: later}
  - {do: "PATCH ${widgets}/a", type: *merge, body: {spec: {share: 4.5}}}
  - {do: "PATCH ${widgets}/a", type: *merge, body: {spec: {size: 4}}}
  - {do: "DELETE ${widgets}/c"}
  - do: POST ${definitions}
    body:
      metadata: {name: wrong}
      spec:
        group: nodot
        scope: Everywhere
        names: {plural: as, kind: A}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, properties: {a: {}, b: {type: array, uniqueItems: true}, c: {type: string, allOf: [{type: string}]}}}}
  - do: POST ${definitions}
    body:
      metadata: {name: as.mine.k8s.io}
      spec:
        group: mine.k8s.io
        scope: Cluster
        names: {plural: as, kind: A}
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: object, $ref: "#"}}}}}]
  - do: POST ${definitions}
    leave: *at-once
    body:
      metadata: {name: cans.paint.example.org}
      spec:
        group: paint.example.org
        scope: Cluster
        names: {plural: cans, kind: Can}
        conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {url: "${webhook}/convert", caBundle: "${bundle}"}}}
        versions:
          - name: v1
            served: true
            storage: true
            deprecated: true
            schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {colour: {type: string}}}}}}
          - name: v2
            served: true
            storage: false
            selectableFields: [{jsonPath: .spec.paint}]
            schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {paint: {type: string}}}}}}
          - {name: v3, served: false, storage: false, schema: {openAPIV3Schema: {type: object}}}
  - {do: "GET ${v2}", until: CanList, leave: *list, save: {start: /metadata/resourceVersion}}
  - {do: GET /apis/paint.example.org}
  - {do: GET /apis/paint.example.org/v3/cans}
  - {do: "POST ${v1}", body: {apiVersion: paint.example.org/v1, kind: Can, metadata: {name: a}, spec: {colour: red}}}
  - {do: "POST ${v2}", body: {apiVersion: paint.example.org/v2, kind: Can, metadata: {name: b}, spec: {paint: blue}}}
  - {do: "PATCH ${v2}/b", type: *merge, body: {spec: {paint: green}}}
  - {do: "GET ${v1}/b"}
  - {do: "GET ${v2}?fieldSelector=spec.paint=red", leave: *list}
  - {do: "GET ${v2}?watch=1&resourceVersion=${start}&fieldSelector=spec.paint=blue", events: 2}
  - do: PATCH ${definitions}/cans.paint.example.org
    type: application/json-patch+json
    body: [{op: remove, path: /spec/versions/0}, {op: replace, path: /spec/versions/0/storage, value: true}]
  - {do: "PATCH ${definitions}/cans.paint.example.org", type: *merge, leave: *at-once, body: {spec: {conversion: {webhook: {clientConfig: {url: "${webhook}/none"}}}}}}
  - {do: "GET ${v2}/a", until: no converter, leave: {/message: &blame upstream calls the object corrupt, /details: *blame}}
  - {do: "GET ${v1}/a"}
  - {do: "DELETE ${definitions}/widgets.apps.example.org", leave: {/metadata: upstream's finalizer is at work already}}
