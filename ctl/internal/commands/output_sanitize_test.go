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

// hostileText tries to change colors, clear the screen, reverse the text direction and forge lines of mxshieldctl's
// output.
const hostileText = "x\x1b[31m\u009b2J\u0085\x7f\u202ey\u2066\u2028\rerror: a\nWARNING: b\nhint: c\td"

var (
	controlCharRE = regexp.MustCompile("[\x00-\x08\x0b-\x1f\x7f-\u009f\u2028\u2029\u202a-\u202e\u2066-\u2069]")
	forgedLineRE  = regexp.MustCompile(`(?m)^(error: a|WARNING: b|hint: c)\b`)
)

// fillWithHostileText sets every string in v to hostileText, and every other field to a non-zero value.
func fillWithHostileText(v reflect.Value) {
	switch p := v.Addr().Interface().(type) {
	case *time.Time:
		*p = fixedNow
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
		v.SetString(hostileText)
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
		fillWithHostileText(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillWithHostileText(v.Index(0))
	case reflect.Map:
		key := reflect.New(v.Type().Key()).Elem()
		value := reflect.New(v.Type().Elem()).Elem()
		fillWithHostileText(key)
		fillWithHostileText(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fillWithHostileText(v.Field(i))
			}
		}
	}
}

func newHostileValue[T any]() any {
	v := new(T)
	fillWithHostileText(reflect.ValueOf(v).Elem())
	return v
}

// serveHostileAgent starts a fake agent that puts hostileText in every response. If refuse is set, every response is an
// error.
func serveHostileAgent(t *testing.T, refuse bool) (socket string) {
	t.Helper()
	answers := map[string]any{
		"/v1/status": newHostileValue[control.Status](), "/v1/list": newHostileValue[control.List](), "/v1/why": newHostileValue[control.Why](), "/v1/top": newHostileValue[control.Top](),
		"/v1/lookup": newHostileValue[control.Lookup](), "/v1/reputation": newHostileValue[control.Reputation](), "/v1/peers": newHostileValue[control.Peers](), "/v1/cluster/keys": newHostileValue[control.Keys](),
		"/v1/feeds": newHostileValue[[]control.Feed](), "/v1/feeds/x": newHostileValue[control.FeedDone](), "/v1/ask": newHostileValue[control.Answer](), "/v1/accounts": newHostileValue[control.Accounts](),
		"/v1/complain": newHostileValue[control.ComplaintResult](), "/v1/watch": newHostileValue[control.WatchResponse](),
		"/v1/notify/test": control.NotifyTest{Answers: []control.NotifyAnswer{{Way: hostileText, To: hostileText, Says: hostileText}}},
		"/v1/report":      control.AbuseReport{From: hostileText, To: hostileText, By: hostileText, Subject: hostileText, Lines: []string{hostileText}, Earlier: hostileText, Says: hostileText},
		"/v1/summary":     newHostileValue[control.Summary](),
		"/v1/orders":      control.OrderSummary{Done: 1, Why: []control.Refusal{{Error: hostileText}}},
	}
	socket = filepath.Join(t.TempDir(), "sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v := answers[r.URL.Path]
		if v == nil {
			v = newHostileValue[control.Done]()
		}
		if refuse {
			v = newHostileValue[control.Error]()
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

// needsNoAgent reports whether a command never contacts the agent.
func needsNoAgent(command string) bool {
	return command == "completion" || command == "man" || command == "manual" || command == "web" || command == "cluster key new"
}

// commandArguments returns valid arguments for each command that requires some.
func commandArguments(t *testing.T) map[string]string {
	t.Helper()
	dir := t.TempDir()
	key := filepath.Join(dir, "key")
	list := filepath.Join(dir, "list")
	if err := errors.Join(writeKey(key, newKey()), os.WriteFile(list, []byte(`{"kind":"block","prefix":"192.0.2.7/32"}`), 0o600)); err != nil {
		t.Fatal(err)
	}
	// The off and on commands also work without an agent, so point them at a temporary directory instead of the host's
	// real state.
	own := " --state-dir " + dir + " --pins " + dir + "/pins"
	return map[string]string{
		"cluster key add": key, "import": list, "feed set": "x --file " + list, "feed remove": "x", "feed accept": "x", "off": own, "on": own,
		"block": "192.0.2.7", "unblock": "192.0.2.7", "why": "192.0.2.7", "lookup": "192.0.2.7", "report": "192.0.2.7", "allow add": "192.0.2.7", "allow remove": "192.0.2.7", "list": "--all", "allow list": "--all",
		"fail2ban": "unban 192.0.2.7 --jail x", "origin suspend": "x", "origin resume": "x", "origin clear": "x", "cluster key use": "x", "cluster key remove": "x",
		// Without a hook that exits, watch would run forever.
		"accounts forget": "x", "accounts clear": "x --fixed", "accounts queue": "x", "complain": "192.0.2.7", "watch": "-- head -n1",
	}
}

// leafCommands returns the executable commands, keyed by their full names.
func leafCommands(list []*cli.Command) map[string]*cli.Command {
	all := map[string]*cli.Command{}
	for _, c := range list {
		if len(c.Subcommands) == 0 || c.ArgsUsage != "" {
			all[c.Name] = c
		}
		for name, sub := range leafCommands(c.Subcommands) {
			all[c.Name+" "+name] = sub
		}
	}
	return all
}

// TestAllCommandsEscapeUntrustedText checks that untrusted names, reasons and errors can neither inject terminal
// escapes nor forge output lines, and that JSON output keeps the original values.
func TestAllCommandsEscapeUntrustedText(t *testing.T) {
	arguments := commandArguments(t)
	for _, refuse := range []bool{false, true} {
		socket := serveHostileAgent(t, refuse)
		for command := range leafCommands(newCtl(io.Discard, io.Discard).newApp().Commands) {
			if command == "web" { // The web command never exits.
				continue
			}
			for _, format := range []string{"table", "json"} {
				var stdout, stderr bytes.Buffer
				args := append([]string{"mxshieldctl", "--socket", socket, "-o", format}, strings.Fields(command+" "+arguments[command])...)
				code := run(t.Context(), args, &stdout, &stderr)
				// The off command pauses the watchers if the agent rejects the request.
				if err := control.ResumeWatchers(socket); err != nil {
					t.Fatal(err)
				}
				local := needsNoAgent(command)
				// The off command succeeds even if the agent rejects it.
				if want := map[bool]int{true: exitRefused}[refuse && !local && command != "off"]; code != want {
					t.Errorf("%s -o %s: exit %d, want %d: %s", command, format, code, want, stderr.String())
				}
				for _, out := range []string{stdout.String(), stderr.String()} {
					if command != "completion" && (controlCharRE.MatchString(out) || forgedLineRE.MatchString(out)) {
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
	if code := run(t.Context(), []string{"mxshieldctl", "--socket", serveHostileAgent(t, false), "status", "-o", "json"}, &out, &out); code != exitOK || json.Unmarshal(out.Bytes(), &got) != nil || !reflect.DeepEqual(&got, newHostileValue[control.Status]()) {
		t.Errorf("exit %d, JSON output differs from the response: %s", code, out.String())
	}
	for _, args := range [][]string{{hostileText}, {"--" + hostileText}, {"-o", hostileText, "status"}, {"--socket", "/" + hostileText, "status"}, {"cluster", "key", "new", "/none/" + hostileText}, {"cluster", "key", "add", "/none/" + hostileText}} {
		out.Reset()
		if code := run(t.Context(), append([]string{"mxshieldctl"}, args...), &out, &out); code == exitOK || controlCharRE.MatchString(out.String()) || forgedLineRE.MatchString(out.String()) {
			t.Errorf("%q: exit %d, %q", args, code, out.String())
		}
	}
}

// TestOutputUsesSingularForOne checks that no command prints a plural such as "1 warnings" when every count is 1.
func TestOutputUsesSingularForOne(t *testing.T) {
	arguments := commandArguments(t)
	socket := serveHostileAgent(t, false)
	many := regexp.MustCompile(`\b1 (?:(?:known|new|other|own|rotated) )?[a-z]{2,}[^s\W]s[ ,;:.)\n]`)
	for command := range leafCommands(newCtl(io.Discard, io.Discard).newApp().Commands) {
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
