package control

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"
)

// fillAtRandom sets about half of the fields of v, so that a field that the compact form lacks is noticed.
func fillAtRandom(t *testing.T, random *rand.Rand, v reflect.Value) {
	switch p := v.Addr().Interface().(type) {
	case *time.Time:
		*p = time.Unix(random.Int64N(1<<32), random.Int64N(2)).UTC()
		return
	case *netip.Prefix:
		*p = netip.MustParsePrefix([]string{"192.0.2.7/32", "2001:db8::/64"}[random.IntN(2)])
		return
	case *[]byte: // the summary is derived from Grounds
		return
	}

	switch {
	case v.Kind() == reflect.String:
		v.SetString([]string{"mx1", "<ä>\n", "a\xff\xfeb"}[random.IntN(3)])
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.Uint8: // a value that all enumerations have
		v.SetUint(1 + random.Uint64N(3))
	case v.CanUint():
		v.SetUint(random.Uint64())
	case v.CanInt():
		v.SetInt(random.Int64N(100))
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillAtRandom(t, random, v.Elem())
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			isRequired := v.Type().Field(i).Anonymous || v.Field(i).Kind() == reflect.Uint8
			if isRequired || random.IntN(2) == 0 {
				fillAtRandom(t, random, v.Field(i))
			}
		}
	default:
		t.Fatalf("cannot fill a %s", v.Type())
	}
}

func randomListStream(t *testing.T, n int) *listStream {
	random := rand.New(rand.NewPCG(1, 2))
	entries := make([]Listed, n)
	for i := range entries {
		fillAtRandom(t, random, reflect.ValueOf(&entries[i]).Elem())
	}
	return &listStream{batches: slices.Chunk(entries, 70), leftOut: 3, next: entries[0].Cursor()}
}

var compactHeader = http.Header{"Content-Type": {compactListType}}

func TestCompactListDecodesLikeJSON(t *testing.T) {
	stream := randomListStream(t, 5000) // fills several chunks
	var compact, plain bytes.Buffer
	if err := writeCompactList(&compact, stream); err != nil {
		t.Fatal(err)
	}
	if err := writeJSON(&plain, stream.collect()); err != nil {
		t.Fatal(err)
	}

	var want List
	if err := json.Unmarshal(plain.Bytes(), &want); err != nil {
		t.Fatal(err)
	}
	var page ListPage
	if err := page.read(compactHeader, &compact); err != nil {
		t.Fatal(err)
	}
	if page.Count != len(want.Entries) || page.Total != want.Total || page.Next != want.Next {
		t.Fatalf("got %d of %d entries and the cursor %q, want %d of %d and %q",
			page.Count, page.Total, page.Next, len(want.Entries), want.Total, want.Next)
	}

	var got []Listed
	err := page.EachBatch(300, func(batch []Listed) error {
		got = append(got, batch...)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for i := range want.Entries {
		if !reflect.DeepEqual(got[i], want.Entries[i]) {
			t.Fatalf("entry %d = %+v, want %+v", i, got[i], want.Entries[i])
		}
	}
}

func TestTruncatedCompactListIsAnError(t *testing.T) {
	var compact bytes.Buffer
	if err := writeCompactList(&compact, randomListStream(t, 5)); err != nil {
		t.Fatal(err)
	}

	whole := bytes.TrimSuffix(compact.Bytes(), []byte("\n"))
	for size := range len(whole) {
		if err := new(ListPage).read(compactHeader, bytes.NewReader(whole[:size])); err == nil {
			t.Errorf("reading %d of %d bytes succeeded, want an error", size, len(whole))
		}
	}
}
