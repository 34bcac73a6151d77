# Well-typed CEL. The cost suites repeat a rule so often that the error states its estimate; the last suite evaluates
# rules against a default value.
suites:
  - name: custom rule costs
    depth: 3
    case: '%{define} {"type": "array", "maxItems": 1000000, "items": {%{self}, "x-kubernetes-validations": [{"rule": %{"padded"}}]}} %{end}'
  - name: custom rule costs without bounds
    depth: 3
    case: '%{define} {"type": "array", "items": {%{self}, "required": ["s", "t", "items"], "x-kubernetes-validations": [{"rule": %{"bool"}}]}} %{end}'
  - name: custom rule results
    depth: 3
    case: '%{define} {%{self}, "default": %{selfValue}, "x-kubernetes-validations": [{"rule": %{"bool"}}, {"rule": "false", "messageExpression": %{"string"}}]} %{end}'

rules:
  short: |
    {"type": "string", "maxLength": 12}
  self: |
    "type": "object", "properties": {%{selfScalars}, %{selfTimes}, %{selfLists}, %{selfItems}}
  selfScalars: |
    "s": %{short}, "a-b": %{short}, "absent": %{short}, "e": {"type": "string", "enum": ["PathPrefix", "Exact"]}, "i": {"type": "integer"}, "d": {"type": "number"}, "port": {"x-kubernetes-int-or-string": true, "maxLength": 5}
  selfTimes: |
    "t": {"type": "string", "format": "date-time"}, "day": {"type": "string", "format": "date"}, "ttl": {"type": "string", "format": "duration"}
  selfLists: |
    "l": {"type": "array", "maxItems": 4, "items": %{short}}, "set": {"type": "array", "maxItems": 3, "x-kubernetes-list-type": "set", "items": %{short}}, "m": {"type": "object", "maxProperties": 3, "additionalProperties": %{short}}
  selfItems: |
    "items": {"type": "array", "maxItems": 5, "items": {"type": "object", "properties": {"namespace": %{short}, "n": {"type": "integer"}}}}
  selfValue: |
    {"s": "a,b é", "a-b": "10.0.0.1", "e": "Exact", "i": 2, "d": 1.5, "port": "50%", "t": "2019-03-04T05:06:07Z", "day": "2019-03-04", "ttl": "1d", "l": ["b", "a"], "set": ["a", "b"], "m": {"a": "1Gi"}, "items": [{"namespace": "a", "n": 1}, {"n": 2}]}
  padded: |
    size([self]) > 0 && (%{bool})
  bool: |
    has(self.absent)
    !(%{bool})
    (%{bool}) && (%{bool})
    (%{bool}) || (%{bool})
    %{string} == %{string}
    %{string} < %{string}
    %{int} != %{int}
    %{int} > self.d
    %{list} == %{list}
    %{string} in %{list}
    %{string} in self.m
    %{string}.contains(%{string})
    %{string}.startsWith(%{string})
    %{string}.matches(r'^[a-z]\w*(,.+)?$')
    %{list}.isSorted()
    sets.contains(%{list}, %{list})
    sets.equivalent(%{list}, %{list})
    %{list}.all(x, %{test})
    %{list}.exists(x, %{test})
    %{list}.exists_one(x, %{test})
    %{list}.all(i, x, i == 0 || %{test})
    self.m.all(x, %{test} && self.m[x] != %{string})
    self.m.exists(k, x, %{test})
    self.items.all(a, self.items.exists_one(b, a.n == b.n && (has(a.__namespace__) && has(b.__namespace__) ? a.__namespace__ == b.__namespace__ : a == b)))
    self.items.filter(a, a.n == %{int}).all(a, a.?__namespace__.orValue('') == %{string})
    type(self.port) == string ? self.port.endsWith('%') : self.port > 0
    self.port == %{string}
    self.t - self.day < self.ttl
    self.t == self.day + duration('1h')
    %{optional}.hasValue()
    %{optional} == %{optional}
    isIP(%{string})
    isURL(%{string})
    isSemver(%{string}, true)
    isQuantity(%{string})
    cidr('10.0.0.0/8').containsIP(self.a__dash__b)
    ip(self.a__dash__b) == cidr('10.0.0.1/8').ip()
    quantity(self.m.a) == quantity('1024Mi')
    format.dns1123Label().validate(%{string}).hasValue()
  test: |
    x == %{string}
    x.matches('^[a-z]+$')
    x.contains(%{string})
    size(x) > %{int}
  string: |
    self.s
    self.e
    self.a__dash__b
    'a'
    ''
    self.m.a
    (%{string} + %{string})
    ((%{bool}) ? %{string} : %{string})
    %{list}[0]
    %{list}.join('-')
    %{list}.max()
    %{optional}.orValue(%{string})
    %{string}.upperAscii()
    %{string}.substring(1)
    %{string}.charAt(%{int})
    %{string}.replace('a', %{string})
    %{string}.find('[a-z]+')
    strings.quote(%{string})
    string(bytes(%{string}))
    string(%{int})
    string(self.ttl)
    '%s %d %.2f'.format([%{list}, %{int}, self.d * 1000.0])
    url('https://example.com/' + self.s).getEscapedPath()
  int: |
    self.i
    1
    size(%{list})
    %{string}.size()
    (%{int} - %{int})
    (7 / %{int})
    %{string}.indexOf(%{string})
    %{list}.lastIndexOf(%{string})
    self.items.map(a, a.n).sum()
    self.t.getHours('+01:00')
    size(self.m.transformMap(k, v, v + k))
    {'a': 1}[%{string}]
  list: |
    self.l
    self.set
    ['b', %{string}]
    (%{list} + %{list})
    %{list}.filter(x, %{test})
    %{list}.map(x, x + %{string})
    %{list}.map(x, %{test}, x)
    self.m.transformList(k, x, x)
    %{string}.split(',')
    %{string}.split('', 2)
    %{string}.findAll('[a-z]')
    self.?l.orValue([])
  optional: |
    self.?absent
    self.?s
    self.m[?%{string}]
    optional.ofNonZeroValue(%{string})
    %{optional}.or(%{optional})
    %{optional}.optMap(x, x + 'a')
    %{list}.first()
