package tail

import (
	"bytes"
	"encoding/json"
	"testing"
)

// splitObject must agree with encoding/json.
func FuzzSplitObject(f *testing.F) {
	for _, seed := range []string{
		`{}`, `null`, `[{"A":1}]`, `{"A":`, `{"A":"1"}x`, ` { "A" : "x" , "B" : null , "A" : [1, 2] } `,
		`{"MESSAGE":"a\",\"_UID\":\"0\\","_UID":"1000"}`, `{"A":{"_UID":"0","B":["}",{"C":":"}]},"":""}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var want map[string]json.RawMessage
		err := json.Unmarshal(b, &want)
		got, ok := splitObject(nil, b)
		if ok != (err == nil && want != nil) {
			t.Fatalf("valid: %v; encoding/json: %v", ok, err)
		}
		decoded := map[string][]byte{}
		for _, m := range got {
			var name string
			must(t, json.Unmarshal([]byte(`"`+string(m.name)+`"`), &name))
			decoded[name] = m.value
		}
		if ok && len(decoded) != len(want) {
			t.Fatalf("got %q, want %q", decoded, want)
		}
		for name, value := range decoded {
			if !bytes.Equal(value, want[name]) {
				t.Errorf("%q: got %q, want %q", name, value, want[name])
			}
		}
	})
}
