package listfile

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

// expand replaces $A, $B and $C with addresses and $N with the network that contains them.
var expand = strings.NewReplacer("$A", "192.0.2.1", "$B", "192.0.2.2", "$C", "192.0.2.3", "$N", "192.0.2.0/30").Replace

type readFunc = func(io.Reader) (List, error)

// wantPrefixes checks the prefixes that read returns for each text. Single addresses are written without "/32".
func wantPrefixes(t *testing.T, read readFunc, cases map[string]string) {
	t.Helper()
	for text, want := range cases {
		text, want = expand(text), expand(want)
		list, err := read(strings.NewReader(text))
		if err != nil {
			t.Errorf("reading %q failed with %q, want %q", text, err, want)
			continue
		}

		got := strings.ReplaceAll(formatPrefixes(list.Prefixes), "/32", "")
		if got != want {
			t.Errorf("reading %q returned %q, want %q", text, got, want)
		}
	}
}

// wantErrors checks the start of the error that Read returns for each text.
func wantErrors(t *testing.T, cases map[string]string) {
	t.Helper()
	for text, want := range cases {
		text = expand(text)
		list, err := Read(strings.NewReader(text))
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("Read(%q) = %v, %v, want an error that starts with %q", text, list.Prefixes, err, want)
		}
	}
}

// TestAccessMapActions gives each action to $A, in a map that rejects $B and permits $C.
func TestAccessMapActions(t *testing.T) {
	for _, tt := range []struct {
		actions                  []string
		wantBlocked, wantAllowed string
	}{
		{
			actions: []string{
				"REJECT", "REJECT relay probes", "REJECT ok; see 192.0.2.9, \"policy", "DEFER", "DEFER later",
				"550 5.7.1 go away", "521 bot", "450 later", `"550 go away"`,
				`ERROR:"550 go away"`, "ERROR:5.7.1:550 go away",
			},
			wantBlocked: "$A $B",
			wantAllowed: "$C",
		},
		{
			actions:     []string{"OK", "OK partner", "permit", "RELAY", "OK # partner"},
			wantBlocked: "$B",
			wantAllowed: "$A $C",
		},
		{
			actions: []string{
				"DUNNO", "SKIP", "WARN", "WARN watch this", "INFO seen", "HOLD", "HOLD for review",
				"DISCARD", "DISCARD spam", "QUARANTINE:review", "FILTER smtp:[127.0.0.1]:10025", "PREPEND X-Spam: yes",
				"REDIRECT a@example.org", "BCC a@example.org", "DEFER_IF_PERMIT later", "DEFER_IF_REJECT",
				"permit_auth_destination", "permit_mynetworks, reject", "reject_unknown_client_hostname",
				"check_policy_service inet:127.0.0.1:10023", "warn_if_reject reject", "sleep 5",
			},
			wantBlocked: "$B",
			wantAllowed: "$C",
		},
	} {
		for _, action := range tt.actions {
			for _, layout := range []string{"$A %s", "$A\t\t%s", "$A\n  %s", "$A %s\n  more text"} {
				text := fmt.Sprintf(layout, action) + "\n$B REJECT\n$C OK\n"
				wantPrefixes(t, Read, map[string]string{text: tt.wantBlocked})
				wantPrefixes(t, ReadAllowlist, map[string]string{text: tt.wantAllowed})
			}

			// Postfix ignores case.
			isSendmail := strings.Contains(action, "ERROR") || strings.Contains(action, "QUARANTINE")
			if !isSendmail {
				text := "$A " + strings.ToLower(action) + "\n$B reject\n"
				wantPrefixes(t, Read, map[string]string{text: tt.wantBlocked})
			}
		}
	}
}

func TestAccessMapStructure(t *testing.T) {
	wantPrefixes(t, Read, map[string]string{
		"$A REJECT\n$N OK\n":           "$A",
		"$A REJECT\n0.0.0.0/0 DUNNO\n": "$A",
		"$N OK\n$A REJECT\n":           "",
		"$A WARN\n$N REJECT\n":         "192.0.2.0 192.0.2.2/31",
		"$N REJECT\n$A OK\n":           "192.0.2.0 192.0.2.2/31",
		"$N\n$A - $C OK\n":             "192.0.2.0",
		"  $A REJECT\n  $B OK\n":       "$A",
		"$A OK\r$B REJECT\r":           "$B",
	})

	wantErrors(t, map[string]string{
		"$A REJECT\n$B partners\n":             `line 2: "partners" is not a known action`,
		"\n\n$B 1700000000\n$A 550 go away\n":  `line 3: "1700000000" is not a known action`,
		"$A REJECT write to\n  $B\n":           "line 2: ambiguous line",
		"$A\n  example.org\n":                  "line 2: invalid IP address",
		"$A OK\n!$N REJECT\n":                  "line 2: negation",
		"if $N\n$A REJECT\nendif\n":            `line 1: "if"`,
		"192.0.2 REJECT\n":                     "line 1: invalid IP address",
		"$A REJECT\nConnect:$B REJECT\n":       "line 2: invalid IP address",
		"$A REJECT\nspam@example.org REJECT\n": "line 2: invalid IP address",
	})
}

func TestRemarksAreNotActions(t *testing.T) {
	wantPrefixes(t, Read, map[string]string{
		"$A relay probes\n$B filter evasion\n$C skip tracer\n": "$A $B $C",
		"$A spam run\n$B info stealer\n$C relay\n":             "$A $B $C",
		"$A,spam run\n$B,relay probes\n$C,ok to block\n":       "$A $B $C",
		"$A ; SBL1\n$B ; ok since May\n$C # OK\n":              "$A $B $C",
		"$A spam from $B\n$C blocked\n":                        "$A $C",
		"$A\t550\n$B\t3\n192.0.2.0\t24\n":                      "$A $B 192.0.2.0",
		"$A 550 attempts\n$B 17 attempts\n":                    "$A $B",
		"$A 29.10.2026 21:59:41\n$B 2.2.0.192.example.net\n":   "$A $B",
		"ip,reason\n$A,OK\n$B,relay\n$C,\"$A, allow\"\n":       "$A $B $C",
	})

	wantErrors(t, map[string]string{
		"$A info stealer\n":          `line 1: "info stealer" may be an action or a remark`,
		"$A spam\n$B ok since May\n": `line 2: "ok since May" may be an action or a remark`,
	})

	wantPrefixes(t, ReadAllowlist, map[string]string{
		"$A monitor\n$B blocked by mistake\n$C relay for the branch\n": "$A $B $C",
	})
}

func TestTables(t *testing.T) {
	wantPrefixes(t, Read, map[string]string{
		"$A,block\n$B,allow\n$C,log\n":                           "$A",
		"$A;spam;deny\n$B;partner;allow\n":                       "$A",
		"$A\tspam run\tdrop\n$B\tpartner\taccept\n":              "$A",
		"$A|ban\n$B|whitelist\n":                                 "$A",
		"$A,ticket #12,allow\n$B,#13,allow\n$C,\"a, # b\",ban\n": "$C",
		"# list\n\nIP,Reason,Action\n$A,ok,block\n$B,x,Allow\n":  "$A",
		"IP Address  Action\n$A reject\n$B monitor\n":            "$A",
		"| ip | action |\n|---|---|\n| $A | ban |\n| $B | ok |":  "$A",
		"| $A | spam |\n":                                        "$A",
		"ip,blocked\n$A,true\n$B,false\n":                        "$A",
		"ip,status\n$A,active\n$B,expired\n":                     "$A",
		"ip,port,target\n$A,25,$B\n":                             "$A",
		"ip,reason\n\"$A, $B\",spam\n":                           "$A $B",
		"PREFIX  CAUSE  PORTS  REASON\n$A  relay  25  not ok\n":  "$A",
	})

	wantErrors(t, map[string]string{
		"$A,spam\n$B,allow\n":              `line 1: "spam" is not a known action`,
		"ip,action\n$A,block\n$B,review\n": "line 3: unknown action",
		"ip,reason,action\n$A,spam\n":      `line 2: column "action" is empty`,
		"ip,reason\n$A,\"see\n$B\"\n":      "line 2: a quote is not closed",
		"network,prefix\n192.0.2.0,24\n":   "line 2: ambiguous line",
		"ip,last\n$A,$C\n":                 "line 2: ambiguous line",
		"192.0.2.0,24\n$A,32\n":            `line 1: "24" may be a prefix length`,
	})
}

func TestNoLineIsReadInPart(t *testing.T) {
	wantPrefixes(t, Read, map[string]string{
		"$A; $B; $C":           "$A $B $C",
		"$A, $B;$C, # three":   "$A $B $C",
		"$A : $B : \\\n  $C":   "$A $B $C",
		"$A-$A $B - $C":        "$A $B/31",
		"\"$A\",\"$B\",\"$C\"": "$A $B $C",
	})

	for _, line := range []string{
		"$A $B spam", "$A; spam; $B", "$A and $B", "$A to $C", "$A – $C", "$A|$B", "$A timeout 1h, $B timeout 1h",
		"$A 192.0.2.777", "$A 192.0.2.*", "$A - 192.0.2.777", "$A : 2001::db8::::1",
		"$N : !$A", "$N EXCEPT $A", "$A : *.example.org", "$A : +relay_hosts",
		"192.0.2.0 /24", "192.0.2.0 netmask 255.255.255.0",
		"[{'postfix': ['$A', '192.0",

		// These formats are not supported.
		"ALL: $A", "deny $A;", "allow $A;", "Deny from $A", "Require not ip $A",
		"-A INPUT -s $A/32 -j DROP", "*filter", "table inet filter {",
		"elements = { $A, $B }", "add element inet filter bad { $A }", "hostlist bad = $A : $B", "del bad $A",
	} {
		wantErrors(t, map[string]string{"# comment\n" + line: "line 2: "})
	}
}

func TestIPSets(t *testing.T) {
	const twoSets = "add f2b-postfix $A\nadd whitelist $B\nadd not_allowed $C\n"
	wantPrefixes(t, Read, map[string]string{
		twoSets:                        "$A $C",
		"add s $N nomatch\nadd s $A\n": "$A",
		"add s $A comment \"a nomatch | b\"\nadd s $B comment \"#1\" nomatch\n": "$A",
		"create s hash:ip family inet netmask 24\nadd s 192.0.2.0\n":            "192.0.2.0/24",
		"add s $A,tcp:25\n": "$A",
	})

	wantErrors(t, map[string]string{
		"add s $A,tcp:80\n": "line 1: ipset element",
		"add s $A,$B\n":     "line 1: ipset element",
	})

	wantPrefixes(t, ReadAllowlist, map[string]string{twoSets: "$A $B"})
}

func TestJSON(t *testing.T) {
	const (
		mailcow = `{"ban_time":1800,"regex":{"1":"x"},"whitelist":"$C\nmx.example.org","blacklist":"198.51.100.0\/24",
			"perm_bans":[{"network":"198.51.100.0\/24","ip":"198.51.100.0"}],
			"active_bans":[
				{"queued_for_unban":0,"network":"$A\/32","ip":"$A"},
				{"queued_for_unban":1,"network":"$B\/32","ip":"$B"}]}`
		export = `{"kind":"allow","prefix":"$A/32"}
			{"kind":"block","prefix":"$B/32","scope":"mx","reason":"ok"}`
		crowdSecAlerts = `[
			{"decisions":[{"duration":"3h","scope":"Ip","type":"ban","value":"$A"}],
				"events":[{"meta":[{"key":"service","value":"smtp"},{"key":"target","value":"$B"}]}],
				"meta":[{"key":"user","value":"[\"x\"]"}],
				"source":{"ip":"$A","range":"$N"}},
			{"decisions":[{"value":"$C"}],"simulated":true}]`
	)

	wantPrefixes(t, Read, map[string]string{
		mailcow:        "198.51.100.0/24 $A",
		export:         "$B",
		crowdSecAlerts: "$A",

		`{"deleted":[{"scope":"Ip","value":"$A"}],"new":[{"scope":"Ip","value":"$B"}]}`:        "$B",
		`{"blacklist":["$N"],"whitelist":["$B","$C"]}`:                                         "192.0.2.0/31",
		`[{"action":"allow","ips":["$A"]},{"ip":"$B","action":"deny"},{"ip":"$C","active":0}]`: "$B",
		`{"status":"ok","expired":1,"data":[{"ip":"$A","network":"Example","seen_by":"$B"}]}`:  "$A",
		`[{"ipAddress":"$A","isWhitelisted":true},{"address":"$B"}]`:                           "$B",
	})

	wantErrors(t, map[string]string{
		"[\"$A\",\n\"192.0.2.777\"]":                   "line 2: cannot tell",
		"[\"$A\",\n\"mx.example.org\"]":                "line 2: cannot tell",
		"\n{\"v4\":[\"$A\"],\n\"more\":{\"$B\":true}}": "line 3: cannot tell",
		`[{"ip":"$A"},{"host":"$B"}]`:                  "line 1: cannot tell",
		`{"ip":"$A","action":"review"}`:                "line 1: unknown action",
		`{"ip":"$A","network":"$N"}`:                   "line 1: ambiguous entry",
		`{"ip":"192.0.2.0","prefix":24}`:               "line 1: ambiguous entry",
		`{"ip":"$A","nameservers":["$B"]}`:             "line 1: ambiguous entry",
	})

	wantPrefixes(t, ReadAllowlist, map[string]string{export: "$A"})
}

func TestSkippedLinesAreReported(t *testing.T) {
	list := mustRead(t, expand("\n$A-$B OK\n$C REJECT\n198.51.100.7 HOLD\n"))

	if list.Spared != 2 {
		t.Errorf("Spared = %d, want 2", list.Spared)
	}
	if want := []int{2, 4}; !slices.Equal(list.SparedLines, want) {
		t.Errorf("SparedLines = %v, want %v", list.SparedLines, want)
	}
}

// accessRule is a row of a Postfix cidr table.
type accessRule struct {
	prefix netip.Prefix
	action string
}

const rejectAction = "REJECT relay probes"

// decodeAccessRules turns fuzz input into at most 50 rules for 192.0.2.0/24. Each takes three bytes: the last octet of
// the address, the number of host bits, and the action.
func decodeAccessRules(data []byte) (rules []accessRule) {
	actions := []string{rejectAction, "OK", "WARN", "permit_auth_destination"}
	for ; len(data) >= 3 && len(rules) < 50; data = data[3:] {
		addr := netip.AddrFrom4([4]byte{192, 0, 2, data[0]})
		hostBits := int(data[1]) % 9
		action := actions[int(data[2])%len(actions)]
		rules = append(rules, accessRule{netip.PrefixFrom(addr, 32-hostBits).Masked(), action})
	}
	return rules
}

// lookUp reports whether the first rule that matches addr rejects it, and if so, whether a later rule that is at least
// as specific makes an exception for it.
func lookUp(rules []accessRule, addr netip.Addr) (rejected, overridden bool) {
	first := slices.IndexFunc(rules, func(r accessRule) bool { return r.prefix.Contains(addr) })
	if first < 0 || rules[first].action != rejectAction {
		return false, false
	}

	for _, rule := range rules[first+1:] {
		isException := rule.action != rejectAction && rule.prefix.Contains(addr)
		if isException && rule.prefix.Bits() >= rules[first].prefix.Bits() {
			return true, true
		}
	}
	return true, false
}

// FuzzAccessMap compares Read with a first-match lookup in a cidr table. Read must never block an address that the
// table does not reject, and must block a rejected one unless a later exception overrides its entry.
func FuzzAccessMap(f *testing.F) {
	f.Add([]byte{1, 0, 1, 0, 4, 0, 9, 0, 2, 0, 8, 3})
	f.Add([]byte{0, 3, 0, 5, 0, 1, 0, 3, 0, 255, 0, 0})

	f.Fuzz(func(t *testing.T, data []byte) {
		rules := decodeAccessRules(data)
		var text strings.Builder
		for _, rule := range rules {
			fmt.Fprintln(&text, rule.prefix, rule.action)
		}

		list := mustRead(t, text.String())

		for host := range 256 {
			addr := netip.AddrFrom4([4]byte{192, 0, 2, byte(host)})
			rejected, overridden := lookUp(rules, addr)
			blocked := slices.ContainsFunc(list.Prefixes, func(p netip.Prefix) bool { return p.Contains(addr) })
			if blocked != rejected && !overridden {
				t.Fatalf("%s is blocked: %t, want %t for\n%s", addr, blocked, rejected, &text)
			}
		}
	})
}
