package commands

import (
	"encoding/json"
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

// TestFlagsAndJSONFieldsStayCompatible checks that every flag and JSON field that scripts may use still exists.
// The file in testdata holds the result of collectCLISurface for the release in its name, without hidden commands and
// flags.
func TestFlagsAndJSONFieldsStayCompatible(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("testdata", "release-0.14.0.json"))
	if err != nil {
		t.Fatal(err)
	}
	var old cliSurface
	if err := json.Unmarshal(text, &old); err != nil {
		t.Fatal(err)
	}

	now := collectCLISurface(t, serveHostileAgent(t))

	for command, flags := range old.Flags {
		for _, f := range flags {
			if !slices.Contains(now.Flags[command], f) {
				t.Errorf("mxshieldctl %s has lost the flag --%s", command, f)
			}
		}
	}
	for command, fields := range old.Fields {
		for _, path := range missingPaths(fields, now.Fields[command], "") {
			t.Errorf("mxshieldctl %s -o json: %s was removed or changed type", command, path)
		}
	}
}

// collectCLISurface runs every command against the agent at socket.
func collectCLISurface(t *testing.T, socket string) cliSurface {
	t.Helper()
	app := newTestApp()
	surface := cliSurface{Flags: map[string][]string{"": flagNames(app.Flags)}, Fields: map[string]any{}}
	arguments := commandArguments(t)

	for name, command := range leafCommands(app.Commands) {
		surface.Flags[name] = flagNames(command.Flags)
		if needsNoAgent(name) {
			continue
		}

		got := runCommandLine(t, socket, "-o json "+name+" "+arguments[name])
		var output any
		if err := json.NewDecoder(strings.NewReader(got.stdout)).Decode(&output); err != nil {
			t.Errorf("decoding the JSON output of %s: %v; standard error: %s", name, err, got.stderr)
		}
		surface.Fields[name] = jsonShape(output)
	}
	return surface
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
		shape := map[string]any{}
		for key, value := range v {
			if strings.ContainsRune(key, '\x1b') { // The key is hostileText.
				key = "*"
			}
			shape[key] = jsonShape(value)
		}
		return shape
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
func missingPaths(old, now any, path string) (missing []string) {
	switch old := old.(type) {
	case []any:
		list, ok := now.([]any)
		if !ok || len(list) < len(old) {
			return []string{path + "[]"}
		}
		for i := range old {
			missing = append(missing, missingPaths(old[i], list[i], path+"[]")...)
		}
	case map[string]any:
		object, ok := now.(map[string]any)
		if !ok {
			return []string{path}
		}
		for key, value := range old {
			missing = append(missing, missingPaths(value, object[key], path+"."+key)...)
		}
	default:
		if old != now {
			return []string{path}
		}
	}
	return missing
}
