package commands

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// TestListPaginatesLongLists checks that a list of several pages prints every entry once, keeps its columns aligned,
// and counts the omitted entries.
func TestListPaginatesLongLists(t *testing.T) {
	defer func(was int) { entriesPerPage = was }(entriesPerPage)
	entriesPerPage = 100
	total := 2*entriesPerPage + 3
	agent := &fakeAgent{table: block.New(block.Options{Origin: "mx1"})}
	for i := range total {
		e := block.Entry{
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Until:  fixedNow.Add(time.Hour),
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32),
		}
		if _, err := agent.table.Apply(e, fixedNow); err != nil {
			t.Fatal(err)
		}
	}
	socket := serveAgent(t, agent)
	output := func(line string) string {
		t.Helper()
		return mustRunCtl(t, append([]string{"--socket", socket}, strings.Fields(line)...)...)
	}

	// Without a limit, every entry is printed once.
	for _, command := range []string{"list --limit 0", "list --limit 0 --sort prefix", "export"} {
		rows := strings.Split(strings.TrimSuffix(output(command), "\n"), "\n")
		if command != "export" {
			got, want := strings.Index(rows[total], "manual"), strings.Index(rows[0], "CAUSE")
			if got != want {
				t.Errorf("%s: the cause in the last row is in column %d, want %d: %q", command, got, want, rows[total])
			}
			rows = rows[1:]
		}

		slices.Sort(rows)
		if got := len(slices.Compact(rows)); got != total {
			t.Errorf("%s: got %d distinct rows, want %d", command, got, total)
		}
	}

	// A limit can end in the middle of a page.
	limit := entriesPerPage + 1
	text := output(fmt.Sprint("list --limit ", limit))
	if got := strings.Count(text, "manual"); got != limit {
		t.Errorf("list --limit %d: got %d rows, want %[1]d", limit, got)
	}
	footer := fmt.Sprintf("\n%d more not shown; use --limit 0 to list all\n", total-limit)
	if !strings.HasSuffix(text, footer) {
		t.Errorf("list --limit %d ends with %q, want %q", limit, text[max(len(text)-200, 0):], footer)
	}

	// The JSON output is the same as if the list had been encoded at once.
	for limit, omitted := range map[int]int{0: 0, total: 0, 7: total - 7, entriesPerPage: entriesPerPage + 3} {
		for _, column := range []string{"since", "drops"} {
			command := fmt.Sprintf("list -o json --sort %s --limit %d", column, limit)
			checkJSONList(t, command, output(command), total, omitted)
		}
	}
}

// checkJSONList checks the counts and the layout of the JSON output of a list command.
func checkJSONList(t *testing.T, command, output string, total, omitted int) {
	t.Helper()
	var list control.List
	if err := json.Unmarshal([]byte(output), &list); err != nil {
		t.Fatalf("%s: decoding the output: %v", command, err)
	}

	if got, want := len(list.Entries), total-omitted; got != want {
		t.Errorf("%s: got %d entries, want %d", command, got, want)
	}
	if list.Total != total || list.LeftOut != omitted {
		t.Errorf("%s: total %d with %d left out, want %d with %d", command, list.Total, list.LeftOut, total, omitted)
	}
	if list.Next != "" {
		t.Errorf("%s: got the cursor %q, want none", command, list.Next)
	}

	whole, err := json.MarshalIndent(list, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(whole)+"\n", output); diff != "" {
		t.Errorf("%s: output differs from a single encoding (-want +got):\n%s", command, diff)
	}
}
