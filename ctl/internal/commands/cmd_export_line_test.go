package commands

import (
	"encoding/json"
	"reflect"
	"testing"
)

func TestExportLineMatchesJSONEncoder(t *testing.T) {
	full := newHostileValue[exportedEntry]().(*exportedEntry)
	entries := []exportedEntry{{}, *full}

	// Each field is also omitted once, and each byte occurs in a text.
	for i := range reflect.TypeFor[exportedEntry]().NumField() {
		entry := *full
		reflect.ValueOf(&entry).Elem().Field(i).SetZero()
		entries = append(entries, entry)
	}
	for c := range 256 {
		entries = append(entries, exportedEntry{Reason: string([]byte{'a', byte(c)})})
	}

	for _, entry := range entries {
		want, err := json.Marshal(&entry)
		if err != nil {
			t.Fatal(err)
		}
		if got := entry.appendLine(nil); string(got) != string(want)+"\n" {
			t.Errorf("got the line %s, want %s", got, want)
		}
	}
}
