package commands

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

// hostile colours, clears, turns around, and tries to look like lines of ours.
const hostile = "x\x1b[31m\u009b2J\u0085\x7f\u202ey\u2066\u2028\rerror: a\nWARNING: b\nhint: c\td"

var (
	commands = regexp.MustCompile("[\x00-\x08\x0b-\x1f\x7f-\u009f\u2028\u2029\u202a-\u202e\u2066-\u2069]")
	forged   = regexp.MustCompile(`(?m)^(error: a|WARNING: b|hint: c)`)
)

// fill puts hostile text into every text of v, and something into all that may be empty.
func fill(v reflect.Value) {
	switch p := v.Addr().Interface().(type) {
	case *time.Time:
		*p = frozen
		return
	case *netip.Prefix:
		*p = netip.MustParsePrefix("198.18.0.1/32")
		return
	case *netip.Addr:
		*p = netip.MustParseAddr("198.18.0.1")
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(hostile)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int64:
		v.SetInt(1)
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(1)
	case reflect.Float64:
		v.SetFloat(1)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key)
		fill(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fill(v.Field(i))
			}
		}
	}
}

func filled[T any]() any {
	v := new(T)
	fill(reflect.ValueOf(v).Elem())
	return v
}

// hostileAgent answers everything with hostile text, or refuses everything with it.
func hostileAgent(t *testing.T, refuse bool) (socket string) {
	t.Helper()
	answers := map[string]any{
		"/v1/status": filled[control.Status](), "/v1/list": filled[control.List](), "/v1/why": filled[control.Why](), "/v1/top": filled[control.Top](),
		"/v1/lookup": filled[control.Lookup](), "/v1/reputation": filled[control.Reputation](), "/v1/peers": filled[control.Peers](), "/v1/cluster/keys": filled[control.Keys](),
		"/v1/feeds": filled[[]control.Feed](), "/v1/feeds/x": filled[control.FeedDone](), "/v1/ask": filled[control.Answer](), "/v1/accounts": filled[control.Accounts](),
		"/v1/complain": filled[control.Complained](), "/v1/watch": filled[control.Watched](),
		"/v1/notify/test": control.NotifyTest{Answers: []control.NotifyAnswer{{Way: hostile, To: hostile, Says: hostile}}},
		"/v1/report":      control.AbuseReport{From: hostile, To: hostile, By: hostile, Subject: hostile, Lines: []string{hostile}, Earlier: hostile, Says: hostile},
		"/v1/orders":      control.Ordered{Done: 1, Why: []control.Refusal{{Error: hostile}}},
	}
	socket = filepath.Join(t.TempDir(), "sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v := answers[r.URL.Path]
		if v == nil {
			v = filled[control.Done]()
		}
		if refuse {
			v = filled[control.Error]()
			w.WriteHeader(http.StatusForbidden)
		}
		if err := json.NewEncoder(w).Encode(v); err != nil {
			t.Error(err)
		}
	})}
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Close()
		<-done
	})
	return socket
}

// needsNoAgent says whether a command asks no agent.
func needsNoAgent(command string) bool {
	return command == "completion" || command == "man" || command == "manual" || command == "web" || command == "cluster key new"
}

// commandArguments are those of the commands that need some.
func commandArguments(t *testing.T) map[string]string {
	t.Helper()
	dir := t.TempDir()
	key, list := filepath.Join(dir, "key"), filepath.Join(dir, "list")
	if err := errors.Join(writeKey(key, newKey()), os.WriteFile(list, []byte(`{"kind":"block","prefix":"192.0.2.7/32"}`), 0o600)); err != nil {
		t.Fatal(err)
	}
	// These work without an agent too, and then on what the flags name: never on the host's own.
	own := " --state-dir " + dir + " --pins " + dir + "/pins"
	return map[string]string{
		"cluster key add": key, "import": list, "feed set": "x --file " + list, "feed remove": "x", "feed accept": "x", "off": own, "on": own,
		"block": "192.0.2.7", "unblock": "192.0.2.7", "why": "192.0.2.7", "lookup": "192.0.2.7", "report": "192.0.2.7", "allow add": "192.0.2.7", "allow remove": "192.0.2.7", "list": "--all", "allow list": "--all",
		"fail2ban": "unban 192.0.2.7 --jail x", "origin suspend": "x", "origin resume": "x", "origin clear": "x", "cluster key use": "x", "cluster key remove": "x",
		"accounts forget": "x", "accounts clear": "x --mended", "accounts queue": "x", "complain": "192.0.2.7", "watch": "-- head -n1", // it has no end of its own
	}
}

// leaves are the commands that do something, as they are typed.
func leaves(list []*cli.Command) map[string]*cli.Command {
	all := map[string]*cli.Command{}
	for _, c := range list {
		if len(c.Subcommands) == 0 || c.ArgsUsage != "" {
			all[c.Name] = c
		}
		for name, sub := range leaves(c.Subcommands) {
			all[c.Name+" "+name] = sub
		}
	}
	return all
}

// TestHostileText: whatever others have written into names, reasons and errors, it neither commands the terminal nor looks like a line
// of ours, in any command; and JSON keeps its value.
func TestHostileText(t *testing.T) {
	arguments := commandArguments(t)
	for _, refuse := range []bool{false, true} {
		socket := hostileAgent(t, refuse)
		for command := range leaves(newCtl(io.Discard, io.Discard).app().Commands) {
			if command == "web" { // it has no end
				continue
			}
			for _, format := range []string{"table", "json"} {
				var stdout, stderr bytes.Buffer
				args := append([]string{"mxshieldctl", "--socket", socket, "-o", format}, strings.Fields(command+" "+arguments[command])...)
				code := run(t.Context(), args, &stdout, &stderr)
				if err := control.ResumeWatchers(socket); err != nil { // off pauses them if the agent rejects it
					t.Fatal(err)
				}
				local := needsNoAgent(command)
				if want := map[bool]int{true: exitRefused}[refuse && !local && command != "off"]; code != want { // off needs no consent
					t.Errorf("%s -o %s: exit %d, want %d: %s", command, format, code, want, stderr.String())
				}
				for _, out := range []string{stdout.String(), stderr.String()} {
					if command != "completion" && (commands.MatchString(out) || forged.MatchString(out)) {
						t.Errorf("%s -o %s: %q", command, format, out)
					}
				}
				if !refuse && !local && !strings.Contains(stdout.String(), "[31m") {
					t.Errorf("%s -o %s did not print the text: %q", command, format, stdout.String())
				}
			}
		}
	}
	var out bytes.Buffer
	var got control.Status
	if code := run(t.Context(), []string{"mxshieldctl", "--socket", hostileAgent(t, false), "status", "-o", "json"}, &out, &out); code != exitOK || json.Unmarshal(out.Bytes(), &got) != nil || !reflect.DeepEqual(&got, filled[control.Status]()) {
		t.Errorf("exit %d, not the same JSON value: %s", code, out.String())
	}
	for _, args := range [][]string{{hostile}, {"--" + hostile}, {"-o", hostile, "status"}, {"--socket", "/" + hostile, "status"}, {"cluster", "key", "new", "/none/" + hostile}, {"cluster", "key", "add", "/none/" + hostile}} {
		out.Reset()
		if code := run(t.Context(), append([]string{"mxshieldctl"}, args...), &out, &out); code == exitOK || commands.MatchString(out.String()) || forged.MatchString(out.String()) {
			t.Errorf("%q: exit %d, %q", args, code, out.String())
		}
	}
}

// TestOne: "1 warning" and not "1 warnings", in all that commands print when each number is 1.
func TestOne(t *testing.T) {
	arguments, socket := commandArguments(t), hostileAgent(t, false)
	many := regexp.MustCompile(`\b1 (?:(?:known|new|other|own|rotated) )?[a-z]{2,}[^s\W]s[ ,;:.)\n]`)
	for command := range leaves(newCtl(io.Discard, io.Discard).app().Commands) {
		if needsNoAgent(command) {
			continue
		}
		var out bytes.Buffer
		run(t.Context(), append([]string{"mxshieldctl", "--socket", socket}, strings.Fields(command+" "+arguments[command])...), &out, &out)
		for _, m := range many.FindAllString(out.String(), -1) {
			t.Errorf("%s: %q", command, m)
		}
	}
}
