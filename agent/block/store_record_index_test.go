package block

import (
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestFirstRecordIndexReflectsEachChange(t *testing.T) {
	var keys []prefixKey // narrowest first
	for _, text := range []string{
		"192.0.2.7/32", "192.0.2.8/32", "192.0.2.0/24", "192.0.0.0/16", "2001:db8::/128", "2001:db8::/64", "::/32",
	} {
		keys = append(keys, newPrefixKey(netip.MustParsePrefix(text)))
	}

	rapid.Check(t, func(t *rapid.T) {
		var idx firstRecordIndex
		model := map[prefixKey]uint32{}
		drawKey := func(t *rapid.T) prefixKey { return rapid.SampledFrom(keys).Draw(t, "prefix") }

		t.Repeat(map[string]func(*rapid.T){
			"put": func(t *rapid.T) {
				k := drawKey(t)
				model[k] = rapid.Uint32Min(firstRecordID).Draw(t, "ID")
				idx.Put(k.prefix(), model[k])
			},
			"delete": func(t *rapid.T) {
				k := drawKey(t)
				delete(model, k)
				idx.Delete(k.prefix())
			},
			"get": func(t *rapid.T) {
				if k := drawKey(t); idx.get(k) != model[k] {
					t.Fatalf("get(%s) = %d, want %d", k.prefix(), idx.get(k), model[k])
				}
			},
			"covering": func(t *rapid.T) {
				k := drawKey(t)
				var want []indexedPrefix
				for _, outer := range keys {
					if id, ok := model[outer]; ok && outer.covers(k) {
						want = append(want, indexedPrefix{outer.bits, id})
					}
				}
				if got := idx.covering(k); !slices.Equal(got, want) {
					t.Fatalf("covering(%s) = %v, want %v", k.prefix(), got, want)
				}
			},
		})
	})
}
