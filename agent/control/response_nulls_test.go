package control

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

// sampleValue returns a value of type t whose pointers, slices and maps have one element each, down to the given depth.
// The slices, maps and pointer fields below that depth are nil.
func sampleValue(t reflect.Type, depth int) reflect.Value {
	v := reflect.New(t).Elem()
	switch kind := t.Kind(); {
	case kind == reflect.Struct:
		for _, field := range v.Fields() {
			if field.CanSet() {
				field.Set(sampleValue(field.Type(), depth))
			}
		}
	case depth == 0:
	case t == reflect.TypeFor[json.RawMessage]():
		v.SetBytes([]byte("{}"))
	case kind == reflect.Pointer:
		v.Set(sampleValue(t.Elem(), depth-1).Addr())
	case kind == reflect.Slice:
		v.Set(reflect.Append(v, sampleValue(t.Elem(), depth-1)))
	case kind == reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(reflect.Zero(t.Key()), sampleValue(t.Elem(), depth-1))
	}
	return v
}

func TestResponsesHaveNoNulls(t *testing.T) {
	for _, doc := range routeDocs {
		responseType := reflect.TypeOf(doc.response)
		for depth := range 8 {
			response := sampleValue(responseType, depth).Interface()
			var text strings.Builder
			if err := writeJSON(&text, response); err != nil {
				t.Fatalf("%s: %v", doc.pattern, err)
			}

			if strings.Contains(text.String(), "null") {
				t.Errorf("%s returns %s, want no null", doc.pattern, &text)
			}
			if want := sampleValue(responseType, depth).Interface(); !reflect.DeepEqual(response, want) {
				t.Errorf("%s: writeJSON changed its argument to %+v, want %+v", doc.pattern, response, want)
			}
		}
	}
}
