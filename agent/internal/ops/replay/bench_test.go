package replay

import (
	"bufio"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// BenchmarkReplay replays one day of a synthetic log, excluding process startup. The of-scanner metric is the CPU time
// of all threads relative to that of a bufio.Scanner over the same file in the same run.
func BenchmarkReplay(b *testing.B) {
	spent := func() time.Duration {
		var t unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t); err != nil {
			b.Fatal(err)
		}
		return time.Duration(t.Nano())
	}
	l, err := traffic.New(traffic.Options{Seed: 1, Lines: 200_000})
	if err != nil {
		b.Fatal(err)
	}
	path := filepath.Join(b.TempDir(), "mail.log")
	if err := os.WriteFile(path, []byte(strings.Join(l.Lines, "\n")+"\n"), 0o600); err != nil {
		b.Fatal(err)
	}
	lines := float64(len(l.Lines))
	var ours, bare time.Duration
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		start := spent()
		r := newReplay(config.Default(), options{files: []string{path}, json: true}, nil, io.Discard, io.Discard)
		if err := r.run(b.Context()); err != nil {
			b.Fatal(err)
		}
		ours += spent() - start
		b.StopTimer()
		if len(r.blocks) == 0 {
			b.Fatal("the replay produced no block")
		}
		f, err := os.Open(path)
		if err != nil {
			b.Fatal(err)
		}
		start = spent()
		for in := bufio.NewScanner(f); in.Scan(); {
		}
		bare += spent() - start
		f.Close()
		b.StartTimer()
	}
	b.ReportMetric(float64(b.N)*lines/ours.Seconds(), "lines/CPU-s")
	b.ReportMetric(float64(b.N)*lines/b.Elapsed().Seconds(), "lines/s")
	b.ReportMetric(float64(ours)/float64(bare), "of-scanner")
}
