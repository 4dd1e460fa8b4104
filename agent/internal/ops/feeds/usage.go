package feeds

import (
	"context"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// usageEvery is how often CrowdSec is told what its decisions did, as it asks of its bouncers ("Remediation Component Metrics" in its
// documentation).
const usageEvery = 30 * time.Minute

// usage counts what the decisions of CrowdSec did.
type usage struct {
	began, sent time.Time
	packets     uint64 // all, when they were counted last
	off         bool   // the LAPI is too old for it
}

// metrics is what the LAPI wants to have (AllMetrics and what is in it, in pkg/models of CrowdSec's source).
type metrics struct {
	Processors []string    `json:"log_processors"`
	Components []component `json:"remediation_components"`
}

type component struct {
	Type    string       `json:"type"`
	Version string       `json:"version"`
	Began   int64        `json:"utc_startup_timestamp"`
	Flags   []string     `json:"feature_flags"`
	OS      system       `json:"os"`
	Metrics []measurings `json:"metrics"`
}

type system struct {
	Name    string `json:"name"`
	Version string `json:"version"`
}

type measurings struct {
	Items []measuring `json:"items"`
	Meta  struct {
		Window int64 `json:"window_size_seconds"`
		Now    int64 `json:"utc_now_timestamp"`
	} `json:"meta"`
}

type measuring struct {
	Name   string            `json:"name"`
	Unit   string            `json:"unit"`
	Value  float64           `json:"value"`
	Labels map[string]string `json:"labels,omitempty"`
}

// send tells the LAPI what its decisions did, when it is time.
func (u *usage) send(ctx context.Context, l *lapi, f *Feeds, c *crowd, now time.Time) {
	if u.off || now.Sub(u.sent) < usageEvery || f.o.Drops == nil {
		return
	}
	m := measurings{Items: c.count(f)}
	m.Meta.Window, m.Meta.Now = int64(now.Sub(u.sent).Seconds()), now.Unix()
	packets := f.o.Packets()
	if packets >= u.packets { // else the kernel counts anew
		m.Items = append(m.Items, measuring{Name: "processed", Unit: "packet", Value: float64(packets - u.packets)})
	}
	u.packets, u.sent = packets, now
	name, version, _ := strings.Cut(f.o.Agent, "/")
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	a, err := l.do(ctx, "POST", "/v1/usage-metrics", metrics{Processors: []string{}, Components: []component{{
		Type: name, Version: version, Began: u.began.Unix(), Flags: []string{}, OS: system{"linux", strings.TrimSpace(string(kernel))}, Metrics: []measurings{m},
	}}}, nil)
	if u.off = a != nil && a.Status == 404; u.off {
		f.o.Log.Info("this CrowdSec takes no usage metrics: they came with 1.6.3")
	} else if err != nil {
		f.o.Log.Warn("CrowdSec was not told what its decisions did", "error", err)
	}
}

// count returns how many decisions there are, and how many packets were dropped because of them since the last call.
func (c *crowd) count(f *Feeds) (items []measuring) {
	type kind struct{ origin, family string }
	active, dropped := map[kind]int{}, map[kind]uint64{}
	for p, d := range c.decisions {
		k := kind{d.origin, "ipv6"}
		if p.Addr().Is4() {
			k.family = "ipv4"
		}
		drops := f.o.Drops(p)
		more := drops
		if drops >= d.drops { // else it was blocked anew
			more -= d.drops
		}
		active[k]++
		dropped[k] += more
		d.drops = drops
		c.decisions[p] = d
	}
	for _, k := range slices.SortedFunc(maps.Keys(active), func(a, b kind) int { return strings.Compare(a.origin+a.family, b.origin+b.family) }) {
		labels := map[string]string{"origin": k.origin, "ip_type": k.family}
		items = append(items, measuring{"active_decisions", "ip", float64(active[k]), labels}, measuring{"dropped", "packet", float64(dropped[k]), labels})
	}
	return items
}
