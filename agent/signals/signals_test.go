package signals

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// behaviorEnv makes the test binary act as a program that receives a signal.
const behaviorEnv = "MXSHIELD_TEST_BEHAVIOR"

func TestMain(m *testing.M) {
	behavior := os.Getenv(behaviorEnv)
	if behavior == "" {
		os.Exit(m.Run())
	}
	ctx := Context()
	release := DelayExit()
	if behavior == "blocked" {
		release()
	}
	fmt.Println("ready")
	<-ctx.Done()
	if behavior == "blocked" {
		time.Sleep(time.Minute)
	}
	time.Sleep(gracePeriod * 3 / 2)
}

func TestSignalEndsTheProgram(t *testing.T) {
	for _, c := range []struct {
		behavior string
		signal   syscall.Signal
		want     string
	}{
		{"blocked", syscall.SIGTERM, "signal: terminated"},
		{"blocked", syscall.SIGINT, "signal: interrupt"},
		{"saving", syscall.SIGTERM, "exit status 0"},
	} {
		t.Run(c.behavior+"/"+c.signal.String(), func(t *testing.T) {
			t.Parallel()
			cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
			cmd.Env = append(os.Environ(), behaviorEnv+"="+c.behavior)
			out, err := cmd.StdoutPipe()
			if err == nil {
				err = cmd.Start()
			}
			if err == nil {
				_, err = out.Read(make([]byte, 10))
			}
			if err == nil {
				err = cmd.Process.Signal(c.signal)
			}
			if err != nil {
				t.Fatal(err)
			}
			_ = cmd.Wait()
			got := cmd.ProcessState.String()
			// A shell starts its background jobs with SIGINT ignored, and child processes inherit that.
			wasIgnored := c.signal == syscall.SIGINT && got == "exit status 130"
			if got != c.want && !wasIgnored {
				t.Errorf("the program ended with %q, want %q", got, c.want)
			}
		})
	}
}
