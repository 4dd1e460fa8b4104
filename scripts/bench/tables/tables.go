package main

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file turns benchmark results into Markdown tables. For example, the line
//
//	BenchmarkTable/size=1000/table=hash/op=insert-8   100   250 ns/entry
//
// provides the value 250 for the row "1000 | hash" and the column "insert" of the table "BPF map update cost".

// cell is one parsed benchmark result, which supplies the value of a table cell.
type cell struct {
	name    string             // benchmark name without the Benchmark prefix
	keys    map[string]string  // the key=value pairs in the sub-benchmark name
	metrics map[string]float64 // the values by unit, such as "ns/op"
}

// procsSuffix matches the GOMAXPROCS suffix of a benchmark name, such as "-8", with the character before it.
var procsSuffix = regexp.MustCompile(`([^/])-[0-9]+$`)

// parseLine parses a result line of `go test -bench`: the name, the iteration count, and pairs of value and unit.
func parseLine(line string) (cell, bool) {
	fields := strings.Fields(line)
	if len(fields) < 4 || len(fields)%2 != 0 || !strings.HasPrefix(fields[0], "Benchmark") {
		return cell{}, false
	}

	name := procsSuffix.ReplaceAllString(strings.TrimPrefix(fields[0], "Benchmark"), "$1")
	parts := strings.Split(name, "/")
	c := cell{name: parts[0], keys: map[string]string{}, metrics: map[string]float64{}}
	for _, p := range parts[1:] {
		if k, v, ok := strings.Cut(p, "="); ok {
			c.keys[k] = v
		}
	}

	for i := 2; i < len(fields); i += 2 {
		v, err := strconv.ParseFloat(fields[i], 64)
		if err != nil {
			return cell{}, false
		}
		c.metrics[fields[i+1]] = v
	}
	return c, true
}

// table defines how a benchmark is displayed. It has one row for each combination of values of the keys in rowKeys, and
// one column for each value of columnKey. If baseline is set, each column is followed by its ratio to the baseline row.
// Rows and columns appear in the order in which the benchmark ran. For repeated runs, the median is shown.
type table struct {
	title     string
	benchmark string // name without the Benchmark prefix

	// metric is the benchmark unit to show, such as "ns/op". If it is empty, the table has one column per unit:
	// columnKey is "metric", and columns lists the units.
	metric string

	rowKeys   []string
	columnKey string
	columns   []string          // values of columnKey to show, in order; nil shows all
	rowFilter map[string]string // maps a sub-benchmark key to the space-separated values whose rows are shown
	baseline  map[string]string // key values that identify the row to compute ratios against; nil disables ratios
	footnote  string
}

var tables = []table{
	{
		title:     "Filter cost per packet, by blocklist size",
		benchmark: "Verdict",
		metric:    "ns/pkt",
		rowKeys:   []string{"size", "table"},
		columnKey: "case",
		rowFilter: map[string]string{"table": "parse cacheline hash lpm"},
		baseline:  map[string]string{"table": "cacheline"},
		footnote: "Excludes the cost of the packet generator. " +
			"Ratios are relative to cacheline, the table that mxshield uses.",
	},
	{
		title:     "Filter cost for legitimate traffic, by blocklist size",
		benchmark: "Verdict",
		metric:    "ns/run",
		rowKeys:   []string{"size", "table"},
		columnKey: "case",
		columns:   []string{"miss", "other_port"},
		rowFilter: map[string]string{"table": "drop parse load cacheline"},
		baseline:  map[string]string{"table": "parse", "case": "miss"},
		footnote: "Includes the cost of the packet generator. load is parse plus one cache miss. " +
			"Ratios are relative to parse.",
	},
	{
		title:     "Cost of blocked networks, relative to the same number of blocked clients",
		benchmark: "Verdict",
		metric:    "ratio",
		rowKeys:   []string{"size"},
		columnKey: "case",
		footnote:  "hit is a dropped packet. miss is a packet from an unblocked client, with and without the networks.",
	},
	{
		title:     "Packets, in millions per second",
		benchmark: "PacketRate",
		rowKeys:   []string{"size", "set", "filter"},
		columnKey: "metric",
		columns:   []string{"program", "program-p10", "2-cores", "1-core-1-ip", "2-cores-1-ip", "cores-10GbE", "veth"},
		footnote: "program is the program alone, on one core. " +
			"veth is the whole receive path of a veth, on one core. No NIC is involved.",
	},
	{
		title:     "Cost per SYN with and without pre-accept DNSBL lookups",
		benchmark: "Hold",
		metric:    "ns/pkt",
		rowKeys:   []string{"source"},
		columnKey: "hold",
		baseline:  map[string]string{"hold": "off"},
		footnote: "Measured with one million blocks, excluding the packet generator. " +
			"held is an unknown client within the lookup budget; " +
			"new is an unknown client over the budget, as in a flood.",
	},
	{
		title:     "BPF map update cost",
		benchmark: "Table",
		metric:    "ns/entry",
		rowKeys:   []string{"size", "table"},
		columnKey: "op",
		baseline:  map[string]string{"table": "cacheline"},
		footnote: "Ratios are relative to cacheline. insert writes in bulk and set writes one entry at a time, " +
			"except that insert for hash also writes one entry at a time.",
	},
	{
		title:     "Block propagation in a cluster",
		benchmark: "Spread",
		rowKeys:   []string{"nodes"},
		columnKey: "metric",
		columns: []string{
			"p50-ms", "p99-ms", "p50-ratio", "p99-ratio", "queue-delivered", "burst-s", "queue-burst-delivered",
			"B/block/node", "queue-B/block/node", "join-s", "pushpull-joined",
		},
		footnote: "All nodes run in one process. The queue and pushpull columns are memberlist's broadcast queue " +
			"and push/pull, with the same entries in the same run. " +
			"Ratios are memberlist's time divided by mxshield's. delivered and joined are fractions.",
	},
	{
		title:     "Log parsing and scoring",
		benchmark: "ParseScore",
		rowKeys:   []string{"mta"},
		columnKey: "metric",
		columns:   []string{"lines/s", "of-scanner", "of-scanner-64k", "allocs/op"},
		footnote: "One core. of-scanner is the time relative to a plain bufio.Scanner that reads the same file " +
			"in the same run; of-scanner-64k is relative to a scanner with a 64 kB buffer.",
	},
	{
		title:     "Replay of a one-day log",
		benchmark: "Replay",
		columnKey: "metric",
		columns:   []string{"lines/CPU-s", "lines/s", "of-scanner"},
		footnote: "of-scanner is the CPU time of all threads, relative to a plain bufio.Scanner " +
			"that reads the same file in the same run.",
	},
	{
		title:     "Log processing overhead of DNSBL lookups",
		benchmark: "Take",
		rowKeys:   []string{"lines", "sources"},
		columnKey: "metric",
		columns:   []string{"ns/line-without", "ns/line-with", "ratio"},
		footnote:  "CPU time of the log reader thread, without DNSBLs and with three unresponsive DNSBLs.",
	},
	{
		title:     "BPF map memory",
		benchmark: "Table",
		metric:    "bytes/entry",
		rowKeys:   []string{"size", "table"},
		columnKey: "op",
		columns:   []string{"insert"},
	},
}

// splitByMetric splits each benchmark result into several results that hold one value each. The unit moves into the key
// "metric" and the value is stored under the empty unit, so that a table without a metric can treat units as columns.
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

// A position identifies a field of a table by its labels.
type position struct{ row, column string }

// A grid holds the measurements of a table.
type grid struct {
	rows, columns []string               // labels, in order
	values        map[position][]float64 // one value for each run
	baselineRows  map[string]string      // label of the baseline row for each row
}

// collect arranges the results that belong to the table in a grid.
func (t table) collect(cells []cell) grid {
	if t.metric == "" {
		cells = splitByMetric(cells)
	}

	g := grid{values: map[position][]float64{}, baselineRows: map[string]string{}}
	for _, c := range cells {
		value, hasMetric := c.metrics[t.metric]
		column := c.keys[t.columnKey]
		isShown := c.name == t.benchmark && hasMetric && t.includesCell(c, column)
		if !isShown {
			continue
		}

		row := t.rowLabel(c.keys, nil)
		if !slices.Contains(g.rows, row) {
			g.rows = append(g.rows, row)
			g.baselineRows[row] = t.rowLabel(c.keys, t.baseline)
		}
		if !slices.Contains(g.columns, column) {
			g.columns = append(g.columns, column)
		}
		at := position{row, column}
		g.values[at] = append(g.values[at], value)
	}

	if t.columns != nil {
		g.columns = t.columns
	}
	return g
}

// renderMarkdown returns the table with its title and footnote, or "" if none of the results belongs to it.
func (t table) renderMarkdown(cells []cell) string {
	g := t.collect(cells)
	if len(g.rows) == 0 {
		return ""
	}

	var b strings.Builder
	title := t.title
	if t.metric != "" {
		title += " (" + t.metric + ")"
	}
	fmt.Fprintf(&b, "\n%s\n\n", title)

	header := "| " + strings.Join(t.rowKeys, " | ") + " |"
	for _, column := range g.columns {
		header += " " + strings.ReplaceAll(column, "_", " ") + " |"
		if t.baseline != nil {
			header += " ratio |"
		}
	}
	fieldCount := strings.Count(header, "|") - 1
	fmt.Fprintf(&b, "%s\n|%s\n", header, strings.Repeat("---|", fieldCount))

	for _, row := range g.rows {
		fmt.Fprintf(&b, "| %s |", row)
		for _, column := range g.columns {
			value, ok := median(g.values[position{row, column}])
			fmt.Fprintf(&b, " %s |", formatNumber(value, ok))
			if t.baseline == nil {
				continue
			}

			// The baseline may fix the column as well as the row.
			baseColumn := cmp.Or(t.baseline[t.columnKey], column)
			base, hasBase := median(g.values[position{g.baselineRows[row], baseColumn}])
			fmt.Fprintf(&b, " %s |", formatNumber(value/base, ok && hasBase && base > 0))
		}
		b.WriteString("\n")
	}

	if t.footnote != "" {
		fmt.Fprintf(&b, "\n%s\n", t.footnote)
	}
	return b.String()
}

// includesCell reports whether the table's row filter and list of columns admit a result.
func (t table) includesCell(c cell, column string) bool {
	for key, values := range t.rowFilter {
		if !slices.Contains(strings.Fields(values), c.keys[key]) {
			return false
		}
	}
	return t.columns == nil || slices.Contains(t.columns, column)
}

// rowLabel returns the leading label cells of the table row with the given keys. Any overrides replace those keys.
func (t table) rowLabel(keys, overrides map[string]string) string {
	var labels []string
	for _, key := range t.rowKeys {
		value := cmp.Or(overrides[key], keys[key])
		labels = append(labels, strings.ReplaceAll(value, "_", " "))
	}
	return strings.Join(labels, " | ")
}

// median returns the middle value, or the upper of the two. It returns false if there are no values.
func median(values []float64) (float64, bool) {
	if len(values) == 0 {
		return 0, false
	}
	values = slices.Sorted(slices.Values(values))
	return values[len(values)/2], true
}

// formatNumber formats v with about two significant digits, but keeps all digits before the decimal point. It returns
// "" if the value is not known.
func formatNumber(v float64, isKnown bool) string {
	switch {
	case !isKnown:
		return ""
	case math.Abs(v) >= 10:
		return strconv.FormatFloat(v, 'f', 0, 64)
	case math.Abs(v) >= 1:
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return strconv.FormatFloat(v, 'f', 2, 64)
}
