package commands

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// cliSurface is the interface that scripts rely on: the flags of each command, and the fields of its JSON output with
// types instead of values.
type cliSurface struct {
	Flags  map[string][]string `json:"flags"`
	Fields map[string]any      `json:"fields"`
}

// TestFlagsAndJSONFieldsStayCompatible checks that every flag and JSON field of release 0.1.0 still exists.
// testdata/release-0.1.0.json holds the result of collectCLISurface for that release.
func TestFlagsAndJSONFieldsStayCompatible(t *testing.T) {
	var old cliSurface
	b, err := os.ReadFile(filepath.Join("testdata", "release-0.1.0.json"))
	if err == nil {
		err = json.Unmarshal(b, &old)
	}
	if err != nil {
		t.Fatal(err)
	}
	now := collectCLISurface(t, serveHostileAgent(t, false))
	for command, flags := range old.Flags {
		for _, f := range flags {
			if !slices.Contains(now.Flags[command], f) {
				t.Errorf("mxshieldctl %s has no flag --%s", command, f)
			}
		}
	}
	for command, fields := range old.Fields {
		for _, path := range missingPaths(fields, now.Fields[command], "") {
			t.Errorf("mxshieldctl %s -o json: %s was removed or changed type", command, path)
		}
	}
}

func collectCLISurface(t *testing.T, socket string) cliSurface {
	t.Helper()
	app := newCtl(io.Discard, io.Discard).newApp()
	r := cliSurface{map[string][]string{"": flagNames(app.Flags)}, map[string]any{}}
	args := commandArguments(t)
	for command, c := range leafCommands(app.Commands) {
		r.Flags[command] = flagNames(c.Flags)
		if needsNoAgent(command) {
			continue
		}
		var stdout, stderr bytes.Buffer
		run(t.Context(), append([]string{"mxshieldctl", "--socket", socket, "-o", "json"}, strings.Fields(command+" "+args[command])...), &stdout, &stderr)
		var v any
		if err := json.NewDecoder(&stdout).Decode(&v); err != nil {
			t.Errorf("%s: %v: %s", command, err, stderr.String())
		}
		r.Fields[command] = jsonShape(v)
	}
	return r
}

func flagNames(flags []cli.Flag) (names []string) {
	for _, f := range flags {
		names = append(names, f.Names()...)
	}
	slices.Sort(names)
	return names
}

// jsonShape replaces each JSON value with the name of its type, and each map key that is data with "*".
func jsonShape(v any) any {
	switch v := v.(type) {
	case []any:
		if len(v) > 0 {
			return []any{jsonShape(v[0])}
		}
		return v
	case map[string]any:
		m := map[string]any{}
		for k, x := range v {
			if strings.ContainsRune(k, 0x1b) {
				k = "*"
			}
			m[k] = jsonShape(x)
		}
		return m
	case string:
		return "text"
	case float64:
		return "number"
	case bool:
		return "bool"
	}
	return nil
}

// missingPaths returns the JSON paths in old that are absent from now or have another type there.
func missingPaths(old, now any, path string) (all []string) {
	switch old := old.(type) {
	case []any:
		list, ok := now.([]any)
		if !ok || len(list) < len(old) {
			return []string{path + "[]"}
		}
		for i := range old {
			all = append(all, missingPaths(old[i], list[i], path+"[]")...)
		}
	case map[string]any:
		m, ok := now.(map[string]any)
		if !ok {
			return []string{path}
		}
		for k, x := range old {
			all = append(all, missingPaths(x, m[k], path+"."+k)...)
		}
	default:
		if old != now {
			return []string{path}
		}
	}
	return all
}
