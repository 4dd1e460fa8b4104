package replay

import (
	"bufio"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// BenchmarkReplay replays one day of a synthetic log, excluding process startup. The of-scanner metric is the CPU time
// of all threads relative to that of a bufio.Scanner over the same file in the same run.
func BenchmarkReplay(b *testing.B) {
	log, err := traffic.New(traffic.Options{Seed: 1, Lines: 200_000})
	if err != nil {
		b.Fatal(err)
	}
	path := writeTempFile(b, "mail.log", joinLines(log.Lines))

	var replayTime, scanTime time.Duration
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		start := cpuTime(b)
		r := newReplay(config.Default(), options{files: []string{path}, json: true}, nil, io.Discard, io.Discard)
		if err := r.run(b.Context()); err != nil {
			b.Fatal(err)
		}
		replayTime += cpuTime(b) - start

		b.StopTimer()
		if len(r.blocks) == 0 {
			b.Fatal("the replay produced no block")
		}
		scanTime += timeScanner(b, path)
		b.StartTimer()
	}

	lines := float64(b.N * len(log.Lines))
	b.ReportMetric(lines/replayTime.Seconds(), "lines/CPU-s")
	b.ReportMetric(lines/b.Elapsed().Seconds(), "lines/s")
	b.ReportMetric(float64(replayTime)/float64(scanTime), "of-scanner")
}

// timeScanner returns the CPU time that a bufio.Scanner takes to split a file into lines.
func timeScanner(b *testing.B, path string) time.Duration {
	f, err := os.Open(path)
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()

	start := cpuTime(b)
	for scanner := bufio.NewScanner(f); scanner.Scan(); {
	}
	return cpuTime(b) - start
}

// cpuTime returns the CPU time that all threads of the process have used.
func cpuTime(b *testing.B) time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t); err != nil {
		b.Fatal(err)
	}
	return time.Duration(t.Nano())
}
