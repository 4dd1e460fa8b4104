package feeds

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"
)

// usageReportInterval is how often usage metrics are sent to CrowdSec, as specified under "Remediation Component
// Metrics" in its documentation.
const usageReportInterval = 30 * time.Minute

// usageReporter reports to CrowdSec how many packets its decisions have dropped, so that `cscli metrics` can show the
// effect of each blocklist. Each report covers the time since the previous one.
type usageReporter struct {
	startedAt, lastSent time.Time
	lastPacketTotal     uint64 // number of packets inspected as of the last report
	unsupported         bool   // the LAPI is too old to accept usage metrics
}

// usagePayload is the request body for usage metrics. It mirrors AllMetrics in CrowdSec's pkg/models.
type usagePayload struct {
	Processors []string               `json:"log_processors"`
	Components []remediationComponent `json:"remediation_components"`
}

type remediationComponent struct {
	Type      string          `json:"type"`
	Version   string          `json:"version"`
	StartedAt int64           `json:"utc_startup_timestamp"`
	Flags     []string        `json:"feature_flags"`
	OS        osInfo          `json:"os"`
	Metrics   []metricsWindow `json:"metrics"`
}

type osInfo struct {
	Name    string `json:"name"`
	Version string `json:"version"`
}

// A metricsWindow holds the metrics of one period, given by its length and its end.
type metricsWindow struct {
	Items []metricItem `json:"items"`
	Meta  struct {
		Window int64 `json:"window_size_seconds"`
		Now    int64 `json:"utc_now_timestamp"`
	} `json:"meta"`
}

type metricItem struct {
	Name   string            `json:"name"`
	Unit   string            `json:"unit"`
	Value  float64           `json:"value"`
	Labels map[string]string `json:"labels,omitempty"`
}

// send posts the usage metrics to the LAPI if a report is due.
func (u *usageReporter) send(ctx context.Context, lapi *lapiClient, f *Feeds, decisions *decisionSet, now time.Time) {
	if u.unsupported || now.Sub(u.lastSent) < usageReportInterval {
		return
	}

	window := metricsWindow{Items: decisions.takeUsageItems(f.opts.DroppedPackets)}
	window.Meta.Window = int64(now.Sub(u.lastSent).Seconds())
	window.Meta.Now = now.Unix()
	packets := f.opts.TotalPackets()
	if packets >= u.lastPacketTotal { // a lower value means that the kernel counters were reset
		processed := metricItem{Name: "processed", Unit: "packet", Value: float64(packets - u.lastPacketTotal)}
		window.Items = append(window.Items, processed)
	}
	u.lastPacketTotal = packets
	u.lastSent = now

	name, version, _ := strings.Cut(f.opts.UserAgent, "/")
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	payload := usagePayload{
		Processors: []string{},
		Components: []remediationComponent{{
			Type:      name,
			Version:   version,
			StartedAt: u.startedAt.Unix(),
			Flags:     []string{},
			OS:        osInfo{Name: "linux", Version: strings.TrimSpace(string(kernel))},
			Metrics:   []metricsWindow{window},
		}},
	}

	body, _ := json.Marshal(payload) // strings and finite numbers always encode
	resp, err := lapi.do(ctx, http.MethodPost, "/v1/usage-metrics", body, nil)
	u.unsupported = resp != nil && resp.Status == http.StatusNotFound
	if u.unsupported {
		f.opts.Log.Info("usage metrics disabled: they require CrowdSec 1.6.3 or later")
	} else if err != nil {
		f.opts.Log.Warn("cannot send usage metrics to CrowdSec", "error", err)
	}
}

// takeUsageItems returns two metrics for each combination of decision origin and IP version: the number of active
// decisions, and the number of packets that they dropped since the last call. It marks those packets as reported.
func (set *decisionSet) takeUsageItems(droppedPackets func(netip.Prefix) uint64) (items []metricItem) {
	type group struct{ origin, family string }
	active := map[group]int{}
	dropped := map[group]uint64{}

	for prefix, d := range set.decisions {
		key := group{d.origin, "ipv6"}
		if prefix.Addr().Is4() {
			key.family = "ipv4"
		}

		drops := droppedPackets(prefix)
		newDrops := drops
		if drops >= d.reportedDrops { // a lower count means that the prefix's counter was reset by a new block
			newDrops -= d.reportedDrops
		}

		active[key]++
		dropped[key] += newDrops
		d.reportedDrops = drops
		set.decisions[prefix] = d
	}

	byName := func(a, b group) int { return strings.Compare(a.origin+a.family, b.origin+b.family) }
	for _, key := range slices.SortedFunc(maps.Keys(active), byName) {
		labels := map[string]string{"origin": key.origin, "ip_type": key.family}
		items = append(items,
			metricItem{Name: "active_decisions", Unit: "ip", Value: float64(active[key]), Labels: labels},
			metricItem{Name: "dropped", Unit: "packet", Value: float64(dropped[key]), Labels: labels})
	}
	return items
}
