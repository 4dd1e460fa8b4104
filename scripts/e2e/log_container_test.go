//go:build linux

package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestContainerMadeAnew: a mail server in a container logs in UTC, on a host in India, and the container is made anew under its name in the middle
// of an attack. What the attacker did before and after adds up, at the time at which he did it, and an honest host has its mail taken all the while.
func TestContainerMadeAnew(t *testing.T) {
	const zone = "Asia/Kolkata"
	if _, err := time.LoadLocation(zone); err != nil {
		t.Skip("skipped: ", err)
	}
	r := newRig(t, lab.Options{Main: map[string]string{"import_environment": "MAIL_CONFIG MAIL_DEBUG MAIL_LOGTAG TZ=UTC"}}, "logs: [{docker: mailserver}]\n")
	d := newDocker(r)
	d.run("mailserver", "aaaaaaaaaaaa")
	r.env = append(r.env, "TZ="+zone)
	began := time.Now().Truncate(time.Second) // as syslog's stamps are
	r.start()

	src := lab.Sources(lab.Attack4, 2)
	honest := make(chan lab.HonestResult, 1)
	go func() {
		honest <- lab.Honest(t.Context(), r.top.Net, lab.Honest4, mx, lab.HonestOptions{Talk: patient, Messages: 20, Interval: 50 * time.Millisecond})
	}()
	const few = 5 // do not block
	guess := func(i, n int) {
		lab.Dictionary(t.Context(), r.top.Net, src[i], mx, lab.DictionaryOptions{Talk: brief, Recipients: n})
	}
	guess(0, few)
	r.eventually("the first container's log is read", func() bool { return counted(r.why(src[0]), "unknown_recipient") == few })
	d.remove()
	guess(0, 40)
	d.run("mailserver", "bbbbbbbbbbbb")
	guess(1, 40)
	for _, a := range src {
		w := r.awaitBlock(a)
		if !r.timesOut(a, mx) {
			t.Errorf("%s is blocked and comes through", a)
		}
		if e := w.Evidence; e == nil || e.First.Before(began) || e.Last.After(w.Now) || w.Decision.By.Since.Before(began) {
			t.Errorf("%s came after %s, and why says: %+v, %+v", a, began, e, w.Decision.By)
		}
	}
	if h := <-honest; h.Accepted != 20 || r.why(lab.Honest4).Decision.Drop {
		t.Errorf("the honest host: %+v, %s", h, r.why(lab.Honest4).Words)
	}
	r.eventually("both hosts' mail is read", func() bool {
		k := r.why(lab.Honest4).Known
		return k != nil && k.Accepted == 20
	})
}

// docker does for one container what dockerd does with the driver json-file, in a folder that only the rig's agent sees as /var/lib/docker.
type docker struct {
	r    *rig
	dir  string // containers
	mu   sync.Mutex
	id   string // of the container, "" while there is none
	last int64  // how much of the mail server's log is in a container's
}

func newDocker(r *rig) *docker {
	r.t.Helper()
	root := filepath.Join(r.dir, "docker")
	d := &docker{r: r, dir: filepath.Join(root, "containers")}
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		r.t.Fatal(err)
	}
	r.wrap = []string{"unshare", "-m", "sh", "-c", `mount -t tmpfs none /var/lib && mkdir /var/lib/docker && mount --bind "$0" /var/lib/docker && exec "$@"`, root}
	var copying sync.WaitGroup
	copying.Go(func() {
		for ; r.t.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
			if err := d.copy(); err != nil {
				r.t.Error("write what a container logs:", err)
				return
			}
		}
	})
	r.t.Cleanup(copying.Wait)
	return d
}

// copy gives the container the lines that the mail server wrote since.
func (d *docker) copy() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.id == "" {
		return nil
	}
	from, err := os.Open(d.r.mta.LogPath())
	if err != nil {
		return err
	}
	defer from.Close()
	text, err := io.ReadAll(io.NewSectionReader(from, d.last, 1<<30))
	if err != nil {
		return err
	}
	var out []byte
	for line := range bytes.Lines(text) {
		if !bytes.HasSuffix(line, []byte("\n")) {
			break
		}
		d.last += int64(len(line))
		record, err := json.Marshal(struct {
			Log    string    `json:"log"`
			Stream string    `json:"stream"`
			Time   time.Time `json:"time"`
		}{string(line), "stdout", time.Now().UTC()})
		if err != nil {
			return err
		}
		out = append(append(out, record...), '\n')
	}
	to, err := os.OpenFile(filepath.Join(d.dir, d.id, d.id+"-json.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = to.Write(out)
	return errors.Join(err, to.Close())
}

// run makes the container and starts it.
func (d *docker) run(name, id string) {
	d.r.t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	dir := filepath.Join(d.dir, id)
	if err := errors.Join(os.Mkdir(dir, 0o700),
		os.WriteFile(filepath.Join(dir, "hostconfig.json"), []byte(`{"LogConfig":{"Type":"json-file"}}`), 0o600),
		os.WriteFile(filepath.Join(dir, "config.v2.json"), fmt.Appendf(nil, `{"State":{"Running":true},"ID":%q,"Name":"/%s"}`, id, name), 0o600)); err != nil {
		d.r.t.Fatal(err)
	}
	d.id = id
}

// remove does so with the container and its log.
func (d *docker) remove() {
	d.r.t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := os.RemoveAll(filepath.Join(d.dir, d.id)); err != nil {
		d.r.t.Fatal(err)
	}
	d.id = ""
}
