package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

// cell is one parsed benchmark result, which supplies the value of a table cell.
type cell struct {
	name    string            // benchmark name without the Benchmark prefix
	keys    map[string]string // the key=value pairs in the sub-benchmark name
	metrics map[string]float64
}

// parseLine parses a result line of `go test -bench`: the name, the iteration count, and pairs of value and unit.
func parseLine(line string) (cell, bool) {
	f := strings.Fields(line)
	if len(f) < 4 || len(f)%2 != 0 || !strings.HasPrefix(f[0], "Benchmark") {
		return cell{}, false
	}
	parts := strings.Split(strings.TrimPrefix(f[0], "Benchmark"), "/")
	last := &parts[len(parts)-1]
	if i := strings.LastIndexByte(*last, '-'); i > 0 {
		if _, err := strconv.Atoi((*last)[i+1:]); err == nil { // Strip the GOMAXPROCS suffix, such as "-8".
			*last = (*last)[:i]
		}
	}
	c := cell{name: parts[0], keys: map[string]string{}, metrics: map[string]float64{}}
	for _, p := range parts[1:] {
		if k, v, ok := strings.Cut(p, "="); ok {
			c.keys[k] = v
		}
	}
	for i := 2; i < len(f); i += 2 {
		v, err := strconv.ParseFloat(f[i], 64)
		if err != nil {
			return cell{}, false
		}
		c.metrics[f[i+1]] = v
	}
	return c, true
}

// table defines how a benchmark is displayed. It has one row for each combination of values of the keys in rowKeys, and
// one column for each value of columnKey. If baseline is set, each column is followed by its ratio to the baseline row.
// Rows and columns appear in the order in which the benchmark ran. For repeated runs, the median is shown.
type table struct {
	title     string
	benchmark string
	// metric is the benchmark unit to show, such as "ns/op". If it is empty, the table has one column per unit:
	// columnKey is "metric", and columns lists the units.
	metric    string
	rowKeys   []string
	columnKey string
	columns   []string          // values of columnKey to show, in order; nil shows all
	rowFilter map[string]string // maps a sub-benchmark key to the space-separated values whose rows are shown
	baseline  map[string]string // key values that identify the row to compute ratios against; nil disables ratios
	footnote  string
}

var tables = []table{
	{
		title: "Filter cost per packet, by blocklist size", benchmark: "Verdict", metric: "ns/pkt", rowKeys: []string{"size", "table"},
		columnKey: "case", rowFilter: map[string]string{"table": "parse cacheline hash lpm"}, baseline: map[string]string{"table": "cacheline"},
		footnote: "Excludes the cost of the packet generator. Ratios are relative to cacheline, the table that mxshield uses.",
	},
	{
		title: "Filter cost for legitimate traffic, by blocklist size", benchmark: "Verdict", metric: "ns/run", rowKeys: []string{"size", "table"},
		columnKey: "case", columns: []string{"miss", "other_port"}, rowFilter: map[string]string{"table": "drop parse load cacheline"},
		baseline: map[string]string{"table": "parse", "case": "miss"},
		footnote: "Includes the cost of the packet generator. load is parse plus one cache miss. Ratios are relative to parse.",
	},
	{
		title: "Cost of blocked networks, relative to the same number of blocked clients", benchmark: "Verdict", metric: "ratio",
		rowKeys: []string{"size"}, columnKey: "case",
		footnote: "hit is a dropped packet. miss is a packet from an unblocked client, with and without the networks.",
	},
	{
		title: "Packets, in millions per second", benchmark: "PacketRate", rowKeys: []string{"size", "set", "filter"}, columnKey: "metric",
		columns:  []string{"program", "program-p10", "2-cores", "1-core-1-ip", "2-cores-1-ip", "cores-10GbE", "veth"},
		footnote: "program is the program alone, on one core. veth is the whole receive path of a veth, on one core. No NIC is involved.",
	},
	{
		title: "Cost per SYN with and without pre-accept DNSBL lookups", benchmark: "Hold", metric: "ns/pkt", rowKeys: []string{"source"}, columnKey: "hold",
		baseline: map[string]string{"hold": "off"},
		footnote: "Measured with one million blocks, excluding the packet generator. held is an unknown client within the lookup budget; new is an unknown client over the budget, as in a flood.",
	},
	{
		title: "BPF map update cost", benchmark: "Table", metric: "ns/entry", rowKeys: []string{"size", "table"}, columnKey: "op",
		baseline: map[string]string{"table": "cacheline"},
		footnote: "Ratios are relative to cacheline. insert writes in bulk and set writes one entry at a time, except that insert for hash also writes one entry at a time.",
	},
	{
		title: "Block propagation in a cluster", benchmark: "Spread", rowKeys: []string{"nodes"}, columnKey: "metric",
		columns:  []string{"p50-ms", "p99-ms", "p50-ratio", "p99-ratio", "queue-delivered", "burst-s", "queue-burst-delivered", "B/block/node", "queue-B/block/node", "join-s", "pushpull-joined"},
		footnote: "All nodes run in one process. The queue and pushpull columns are memberlist's broadcast queue and push/pull, with the same entries in the same run. Ratios are memberlist's time divided by mxshield's. delivered and joined are fractions.",
	},
	{
		title: "Log parsing and scoring", benchmark: "ParseScore", rowKeys: []string{"mta"}, columnKey: "metric",
		columns:  []string{"lines/s", "of-scanner", "of-scanner-64k", "allocs/op"},
		footnote: "One core. of-scanner is the time relative to a plain bufio.Scanner that reads the same file in the same run; of-scanner-64k is relative to a scanner with a 64 kB buffer.",
	},
	{
		title: "Replay of a one-day log", benchmark: "Replay", columnKey: "metric",
		columns:  []string{"lines/CPU-s", "lines/s", "of-scanner"},
		footnote: "of-scanner is the CPU time of all threads, relative to a plain bufio.Scanner that reads the same file in the same run.",
	},
	{
		title: "Log processing overhead of DNSBL lookups", benchmark: "Take", rowKeys: []string{"lines", "sources"}, columnKey: "metric",
		columns:  []string{"ns/line-without", "ns/line-with", "ratio"},
		footnote: "CPU time of the log reader thread, without DNSBLs and with three unresponsive DNSBLs.",
	},
	{
		title: "BPF map memory", benchmark: "Table", metric: "bytes/entry", rowKeys: []string{"size", "table"}, columnKey: "op", columns: []string{"insert"},
	},
}

// splitByMetric splits each benchmark result into several results that hold one metric each.
func splitByMetric(cells []cell) (list []cell) {
	for _, c := range cells {
		for name, v := range c.metrics {
			keys := maps.Clone(c.keys)
			keys["metric"] = name
			list = append(list, cell{c.name, keys, map[string]float64{"": v}})
		}
	}
	return list
}

func (t table) renderMarkdown(cells []cell) string {
	if t.metric == "" {
		cells = splitByMetric(cells)
	}
	type at struct{ row, column string }
	values := map[at][]float64{}
	var rows, columns []string
	rowKeys := map[string]map[string]string{}
	for _, c := range cells {
		v, ok := c.metrics[t.metric]
		column := c.keys[t.columnKey]
		if c.name != t.benchmark || !ok || !t.includesCell(c, column) {
			continue
		}
		row := t.rowLabel(c.keys, "")
		if !slices.Contains(rows, row) {
			rows = append(rows, row)
			rowKeys[row] = c.keys
		}
		if !slices.Contains(columns, column) {
			columns = append(columns, column)
		}
		values[at{row, column}] = append(values[at{row, column}], v)
	}
	if len(rows) == 0 {
		return ""
	}
	if t.columns != nil {
		columns = t.columns
	}
	var b strings.Builder
	title := t.title
	if t.metric != "" {
		title += " (" + t.metric + ")"
	}
	fmt.Fprintf(&b, "\n%s\n\n| %s |", title, strings.Join(t.rowKeys, " | "))
	for _, c := range columns {
		fmt.Fprintf(&b, " %s |", strings.ReplaceAll(c, "_", " "))
		if t.baseline != nil {
			b.WriteString(" ratio |")
		}
	}
	b.WriteString("\n|" + strings.Repeat("---|", strings.Count(b.String()[strings.LastIndexByte(b.String(), '\n'):], "|")-1) + "\n")
	for _, row := range rows {
		b.WriteString("| " + row + " |")
		for _, c := range columns {
			v, ok := median(values[at{row, c}])
			b.WriteString(" " + formatNumber(v, ok) + " |")
			if t.baseline == nil {
				continue
			}
			baseColumn := c
			if v := t.baseline[t.columnKey]; v != "" {
				baseColumn = v
			}
			base, hasBase := median(values[at{t.rowLabel(rowKeys[row], "base"), baseColumn}])
			b.WriteString(" " + formatNumber(v/base, ok && hasBase && base > 0) + " |")
		}
		b.WriteString("\n")
	}
	if t.footnote != "" {
		b.WriteString("\n" + t.footnote + "\n")
	}
	return b.String()
}

func (t table) includesCell(c cell, column string) bool {
	for key, values := range t.rowFilter {
		if !slices.Contains(strings.Fields(values), c.keys[key]) {
			return false
		}
	}
	return t.columns == nil || slices.Contains(t.columns, column)
}

// rowLabel returns the leading label cells of the table row with the given keys. If the base argument is not empty, it
// returns those of the corresponding baseline row instead.
func (t table) rowLabel(keys map[string]string, base string) string {
	var head []string
	for _, k := range t.rowKeys {
		v := keys[k]
		if other := t.baseline[k]; base != "" && other != "" {
			v = other
		}
		head = append(head, strings.ReplaceAll(v, "_", " "))
	}
	return strings.Join(head, " | ")
}

func median(x []float64) (float64, bool) {
	if len(x) == 0 {
		return 0, false
	}
	x = slices.Sorted(slices.Values(x))
	return x[len(x)/2], true
}

// formatNumber formats v with about two significant digits, but keeps all digits before the decimal point.
func formatNumber(v float64, ok bool) string {
	switch {
	case !ok:
		return ""
	case math.Abs(v) >= 10:
		return strconv.FormatFloat(v, 'f', 0, 64)
	case math.Abs(v) >= 1:
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return strconv.FormatFloat(v, 'f', 2, 64)
}
