//go:build linux

package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// Promtool returns the path of promtool, which checks Prometheus metrics, rules and queries.
func Promtool(ctx context.Context, log func(string)) (string, error) {
	root, err := Root(ctx, CacheDir(), KindPromtool, log)
	return filepath.Join(root, "usr/bin/promtool"), err
}

// A PromTest is a test group for `promtool test rules`. The Prometheus manual describes the format under "Unit testing
// for rules".
type PromTest struct {
	Name     string       `json:"name"`
	Interval string       `json:"interval"`
	Series   []PromSeries `json:"input_series"`
	Queries  []PromQuery  `json:"promql_expr_test"`
}

// PromSeries is an input time series with one value per interval.
type PromSeries struct {
	Series string `json:"series"`
	Values string `json:"values"`
}

// PromQuery is a PromQL query and its expected result.
type PromQuery struct {
	Expr    string       `json:"expr"`
	At      string       `json:"eval_time"`
	Samples []PromSample `json:"exp_samples"`
}

// PromSample is an expected sample value with its labels.
type PromSample struct {
	Labels string  `json:"labels"`
	Value  float64 `json:"value"`
}

// SimulateScrapes returns the time series that would result from scraping the metrics page from host once per minute.
// Gauges stay constant, and counters increase.
//
// For ten minutes, the line "drops_total 5" of a counter becomes the series drops_total{instance="mx1"} with the values
// "5.000000+60x10". In promtool's notation, that is 5 followed by ten steps of 60.
func SimulateScrapes(minutes int, host string, page []byte) (list []PromSeries, err error) {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(page))

	for name, family := range families {
		for _, metric := range family.Metric {
			labels := []string{fmt.Sprintf("instance=%q", host)}
			for _, l := range metric.Label {
				labels = append(labels, fmt.Sprintf("%s=%q", l.GetName(), l.GetValue()))
			}

			// A metric has only one of these types, and the getters of the others return 0.
			value := metric.GetGauge().GetValue() + metric.GetCounter().GetValue() + metric.GetUntyped().GetValue()
			increase := 0
			if family.GetType() == dto.MetricType_COUNTER {
				increase = 60
			}

			list = append(list, PromSeries{
				Series: fmt.Sprintf("%s{%s}", name, strings.Join(labels, ",")),
				Values: fmt.Sprintf("%f+%dx%d", value, increase, minutes),
			})
		}
	}
	return list, err
}

// RunPromRuleTests runs `promtool test rules` with the given tests on the given Prometheus rule file.
func RunPromRuleTests(ctx context.Context, promtool, rules string, tests []PromTest) error {
	dir, err := os.MkdirTemp("", "promtool")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if rules, err = filepath.Abs(rules); err != nil {
		return err
	}

	// promtool expects YAML, and JSON is valid YAML.
	text, err := json.Marshal(map[string]any{
		"rule_files":          []string{rules},
		"evaluation_interval": "1m",
		"tests":               tests,
	})
	if err != nil {
		return err
	}
	file := filepath.Join(dir, "tests.yaml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return err
	}

	out, err := exec.CommandContext(ctx, promtool, "test", "rules", file).CombinedOutput()
	if err != nil {
		return fmt.Errorf("promtool test rules: %w\n%s", err, out)
	}
	return nil
}
