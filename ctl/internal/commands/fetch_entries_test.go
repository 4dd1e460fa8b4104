package commands

import (
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// serveAgentWithBlocks serves an agent that has n manual blocks.
func serveAgentWithBlocks(t *testing.T, n int) (socket string) {
	t.Helper()
	agent := &fakeAgent{table: block.New(block.Options{Origin: "mx1"})}
	addr := netip.MustParseAddr("198.18.0.0")
	for range n {
		e := block.Entry{
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Until:  fixedNow.Add(time.Hour),
			Prefix: netip.PrefixFrom(addr, 32),
		}
		if _, err := agent.table.Apply(e, fixedNow); err != nil {
			t.Fatal(err)
		}
		addr = addr.Next()
	}
	return serveAgent(t, agent)
}

func splitLines(text string) []string { return strings.Split(strings.TrimSuffix(text, "\n"), "\n") }

func wantDistinctRows(t *testing.T, command string, rows []string, want int) {
	t.Helper()
	distinct := slices.Compact(slices.Sorted(slices.Values(rows)))
	if len(distinct) != want {
		t.Errorf("%s: got %d distinct rows, want %d", command, len(distinct), want)
	}
}

// TestListPrintsLongLists checks that a list of several batches prints every entry once, keeps its columns aligned, and
// counts the omitted entries.
func TestListPrintsLongLists(t *testing.T) {
	defer func(was int) { entriesPerBatch = was }(entriesPerBatch)
	entriesPerBatch = 100
	total := 2*entriesPerBatch + 3
	socket := serveAgentWithBlocks(t, total)
	output := func(line string) string {
		t.Helper()
		return mustRunCtl(t, append([]string{"--socket", socket}, strings.Fields(line)...)...)
	}

	// Without a limit, every entry is printed once.
	wantDistinctRows(t, "export", splitLines(output("export")), total)
	for _, command := range []string{"list --limit 0", "list --limit 0 --sort prefix"} {
		lines := splitLines(output(command))
		header, rows := lines[0], lines[1:]
		wantDistinctRows(t, command, rows, total)

		lastRow := rows[len(rows)-1]
		if got, want := strings.Index(lastRow, "manual"), strings.Index(header, "CAUSE"); got != want {
			t.Errorf("%s: the cause in the last row is in column %d, want %d: %q", command, got, want, lastRow)
		}
	}

	// A limit can end in the middle of a batch.
	limit := entriesPerBatch + 1
	text := output(fmt.Sprint("list --limit ", limit))
	if got := strings.Count(text, "manual"); got != limit {
		t.Errorf("list --limit %d: got %d rows, want %[1]d", limit, got)
	}
	footer := fmt.Sprintf("\n%d more not shown; use --limit 0 to list all\n", total-limit)
	if !strings.HasSuffix(text, footer) {
		t.Errorf("list --limit %d ends with %q, want %q", limit, text[max(len(text)-200, 0):], footer)
	}

	// The JSON output is the same as if the list had been encoded at once.
	for _, tt := range []struct{ limit, omitted int }{
		{limit: 0, omitted: 0},
		{limit: total, omitted: 0},
		{limit: 7, omitted: total - 7},
		{limit: entriesPerBatch, omitted: total - entriesPerBatch},
	} {
		for _, column := range []string{"since", "drops"} {
			command := fmt.Sprintf("list -o json --sort %s --limit %d", column, tt.limit)
			checkJSONList(t, command, output(command), total, tt.omitted)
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

// A hookWriter calls a function before it accepts its first write.
type hookWriter struct {
	strings.Builder
	beforeFirst func()
}

func (w *hookWriter) Write(p []byte) (int, error) {
	if w.Len() == 0 && len(p) > 0 {
		w.beforeFirst()
	}
	return w.Builder.Write(p)
}

// The reader of the output stalls while all blocks are renewed, which moves them to the start of the list.
func TestListIncludesBlocksThatAreRenewedMeanwhile(t *testing.T) {
	defer func(was int) { entriesPerBatch = was }(entriesPerBatch)
	entriesPerBatch = 4

	var clients []string
	for i := range 3 * entriesPerBatch {
		clients = append(clients, fmt.Sprintf("198.18.0.%d", 100+i))
	}
	host := newTransferHost(t)
	mustRunCtl(t, append([]string{"--socket", host.socket, "block"}, clients...)...)

	renewAll := func() {
		for _, client := range clients {
			const forever = true
			if _, err := host.Server.Block("root", netip.MustParsePrefix(client+"/32"), 0, forever, ""); err != nil {
				t.Error(err)
			}
		}
	}
	for _, command := range []string{"export", "list --limit 0", "list --limit 1000000"} {
		stdout := &hookWriter{beforeFirst: renewAll}
		args := append([]string{"mxshieldctl", "--socket", host.socket}, strings.Fields(command)...)
		if code := run(t.Context(), args, stdout, io.Discard); code != exitOK {
			t.Fatalf("%s exited with %d, want success", command, code)
		}

		for _, client := range clients {
			if n := strings.Count(stdout.String(), client); n != 1 {
				t.Errorf("%s printed %s %d times, want once", command, client, n)
			}
		}
	}
}
