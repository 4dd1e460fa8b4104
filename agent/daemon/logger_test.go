package daemon

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestLoggerFormatsDurationsAndSlices(t *testing.T) {
	t.Setenv("JOURNAL_STREAM", "8:1") // omits the time
	for _, tt := range []struct {
		value any
		want  string
	}{
		{time.Minute, "1m"},
		{168 * time.Hour, "7d"},
		{[]uint16{465, 587}, `"465, 587"`},
		{[]string{}, `""`},
		{[]time.Duration{time.Hour, 90 * time.Second}, `"1h, 1m30s"`},
		{[]netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}, "192.0.2.0/24"},
		{net.IPv4(192, 0, 2, 1), "192.0.2.1"},
		{errors.New("failed"), "failed"},
		{7, "7"},
	} {
		var out strings.Builder
		newLogger(&out, slog.LevelInfo).Info("test", "v", tt.value)
		if want := "level=INFO msg=test v=" + tt.want + "\n"; out.String() != want {
			t.Errorf("logging %#v wrote %q, want %q", tt.value, out.String(), want)
		}
	}
}
