package control

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// A backupAgent makes its backups with the given function.
type backupAgent struct {
	fakeAgent
	write func(io.Writer) error
}

func (a *backupAgent) Backup(_ context.Context, out io.Writer) error { return a.write(out) }

func discardBody(body io.Reader) error {
	_, err := io.Copy(io.Discard, body)
	return err
}

func TestOnlyRootMayMakeBackup(t *testing.T) {
	handler := newQuietServer(&backupAgent{write: func(io.Writer) error { return nil }}).Handler()
	for creds, want := range map[clientCreds]int{
		{valid: true, uid: 0}:         http.StatusOK,
		{valid: true, uid: 1_000_001}: http.StatusForbidden,
		{}:                            http.StatusForbidden,
	} {
		ctx := context.WithValue(t.Context(), credsKey{}, creds)
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequestWithContext(ctx, "GET", "/v1/backup", nil))
		if response.Code != want {
			t.Errorf("a backup for %+v has the status %d, want %d", creds, response.Code, want)
		}
	}
}

func TestHelpdeskGetsNeitherAuditTrailNorBackup(t *testing.T) {
	agent := &fakeAgent{}
	client := serveHelpdesk(t, agent)
	for _, path := range []string{"/v1/audit", "/v1/backup"} {
		wantForbidden(t, "GET "+path, agent, get(t, client, path))
	}
}

func TestInvalidAuditQueriesAreRejected(t *testing.T) {
	agent := &fakeAgent{}
	client := NewClient(startServer(t, agent), 0)
	for _, query := range []string{
		"since=soon", "until=2026-11-22", "limit=-1", "limit=x",
		"since=2026-11-22T12:00:00Z&until=2026-11-22T11:00:00Z",
	} {
		wantBadRequest(t, query, agent, get(t, client, "/v1/audit?"+query))
	}
}

func TestClientNoticesFailedBackup(t *testing.T) {
	errDisk := errors.New("the disk is full")

	failsEarly := &backupAgent{write: func(io.Writer) error { return errDisk }}
	err := NewClient(startServer(t, failsEarly), 0).Download(t.Context(), "/v1/backup", discardBody)
	wantStatus(t, "a backup that fails before its first byte", err, http.StatusInternalServerError)

	failsLate := &backupAgent{write: func(out io.Writer) error {
		_, err := io.WriteString(out, "the start")
		return errors.Join(err, errDisk)
	}}
	err = NewClient(startServer(t, failsLate), 0).Download(t.Context(), "/v1/backup", discardBody)
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a backup that fails after its first byte: error %v, want %v", err, io.ErrUnexpectedEOF)
	}
}

func TestSecondBackupDisplacesStalledClient(t *testing.T) {
	var started, running atomic.Int32
	agent := &backupAgent{write: func(out io.Writer) error {
		defer running.Add(-1)
		if running.Add(1) > 1 {
			return errors.New("two backups run at once")
		}

		isEndless := started.Add(1) == 1
		for {
			if _, err := out.Write(make([]byte, 1<<16)); err != nil || !isEndless {
				return err
			}
		}
	}}
	client := NewClient(startServer(t, agent), 0)

	// The first client does not read until the second has its backup.
	err := client.Download(t.Context(), "/v1/backup", func(io.Reader) error {
		return client.Download(t.Context(), "/v1/backup", discardBody)
	})
	if err != nil {
		t.Errorf("the second backup has failed: %v", err)
	}
}
