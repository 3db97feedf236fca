about: CEL and Kubernetes' libraries. Each expression is true, and a policy warns of those that are not, as of the last ones
let: {admission: /apis/admissionregistration.k8s.io/v1}
steps:
  - do: POST ${admission}/validatingadmissionpolicies
    body:
      metadata: {name: expressions}
      spec:
        matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps], resourceNames: [expressions]}]}
        validations:
          - expression: "7 / 2 == 3 && -7 % 3 == -1 && 1u + 2u == 3u && 1 < 1.5 && double(1) / 4.0 == 0.25 && int('12') == int(12.9) && string(1.5) == '1.5'"
          - expression: "(object.missing || true) && !(object.missing && false) && type(object.data.a) == string && oldObject == null"
          - expression: "object.?data.?none.orValue('x') == 'x' && object.data[?'a'].hasValue() && optional.of(1).optMap(a, a + 1).value() == 2 && [?optional.none(), 1] == [1]"
          - expression: "object.data.all(k, k in ['a', 'b']) && [1, 2, 3].exists_one(a, a > 2) && [1, 2, 3].map(a, a > 1, a * 2) == [4, 6] && [1, 2].filter(a, a > 1) == [2]"
          - expression: "object.data.all(k, v, v.size() == 1) && [5, 6].transformList(i, v, i + v) == [5, 7] && {'a': 1}.transformMap(k, v, v + 1) == {'a': 2}"
          - expression: "'größe'.size() == 5 && 'größe'.substring(2, 4) == 'öß' && 'größe'.indexOf('e') == 4 && 'abab'.lastIndexOf('a') == 2 && 'abc'.charAt(1) == 'b'"
          - expression: "'a,b,c'.split(',', 2) == ['a', 'b,c'] && ['a', 'b'].join('-') == 'a-b' && ' A '.trim().lowerAscii() == 'a' && 'aaa'.replace('a', 'b', 2) == 'bba'"
          - expression: "'a1b22'.find('[0-9]+') == '1' && 'a1b22'.findAll('[0-9]+') == ['1', '22'] && 'ab'.matches('^a') && '%s %d %.2f'.format(['a', 1, 0.5]) == 'a 1 0.50'"
          - expression: "[1, 2].isSorted() && [1, 2].sum() == 3 && [2, 1].min() == 1 && [1, 2].indexOf(2) == 1 && sets.contains([1, 2], [2]) && !sets.intersects([1], [2])"
          - expression: "[2, 1, 2].distinct().sort() == [1, 2] && [[1], [2]].flatten().reverse() == [2, 1] && lists.range(3).slice(1, 3) == [1, 2]"
          - expression: "duration('1h30m') > duration('89m') && timestamp('2020-02-28T23:00:00Z') + duration('2h') == timestamp('2020-02-29T01:00:00Z')"
          - expression: "timestamp('2020-02-29T01:00:00Z').getMonth() == 1 && duration('90m').getHours() == 1 && string(duration('1m')) == '60s'"
          - expression: "quantity('1Gi').isGreaterThan(quantity('1G')) && quantity('500m').add(quantity('1500m')).compareTo(quantity('2')) == 0 && !isQuantity('1GB')"
          - expression: "url('https://a.example:8/p?x=1').getHostname() == 'a.example' && url('https://a/p?x=1').getQuery() == {'x': ['1']} && !isURL('a')"
          - expression: "cidr('10.0.0.0/8').containsIP('10.1.2.3') && ip('::1').isLoopback() && ip('10.0.0.1').family() == 4 && !isIP('010.0.0.1') && isCIDR('::/0')"
          - expression: "semver('1.10.0').isGreaterThan(semver('1.9.0')) && !isSemver('v1') && format.dns1123Label().validate('A').hasValue()"
          - expression: "1 / (size(object.data) - 2) == 0"
          - expression: "9223372036854775807 + size(object.data) > 0"
          - expression: "false"
  - {do: "POST ${admission}/validatingadmissionpolicybindings", body: {metadata: {name: expressions}, spec: {policyName: expressions, validationActions: [Warn]}}}
  - {do: "POST /api/v1/namespaces/default/configmaps?dryRun=All", until: Validation failed, body: {metadata: {name: expressions}, data: {a: x, b: z}}}
