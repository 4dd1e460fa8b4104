package hint

import (
	"testing"
	"time"
)

func TestDurationOmitsZeroUnits(t *testing.T) {
	for in, want := range map[string]string{
		"0":          "0s",
		"1.2345678s": "1.235s",
		"10s":        "10s",
		"1m":         "1m",
		"10m30.4s":   "10m30s",
		"90m":        "1h30m",
		"1h0m5s":     "1h5s",
		"24h":        "24h",
		"60h":        "60h",
		"168h":       "7d",
		"-2m":        "-2m",
		"-72h":       "-3d",
	} {
		d, err := time.ParseDuration(in)
		if err != nil {
			t.Fatal(err)
		}
		if got := Duration(d); got != want {
			t.Errorf("Duration(%s) = %q, want %q", in, got, want)
		}
	}
}

func TestListSeparatesValuesWithCommas(t *testing.T) {
	ports := []uint16{465, 587}
	if got, want := List(ports), "465, 587"; got != want {
		t.Errorf("List(%v) = %q, want %q", ports, got, want)
	}
}
