package bounded

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestReaderFailsOnlyBeyondTheLimit(t *testing.T) {
	for _, tt := range []struct {
		limit    int64
		wantText string
		wantErr  error
	}{
		{9, "012345678", ErrTooLarge},
		{10, "0123456789", nil},
		{11, "0123456789", nil},
	} {
		source := iotest.DataErrReader(strings.NewReader("0123456789")) // returns io.EOF with the last data
		got, err := io.ReadAll(NewReader(source, tt.limit))
		if string(got) != tt.wantText || !errors.Is(err, tt.wantErr) {
			t.Errorf("with a limit of %d, read %q, %v; want %q, %v", tt.limit, got, err, tt.wantText, tt.wantErr)
		}
	}
}

func TestReadFile(t *testing.T) {
	const limit = 4
	t.Chdir(t.TempDir())
	err := errors.Join(
		os.WriteFile("full", []byte("1234"), 0o600),
		os.WriteFile("over", []byte("12345"), 0o600),
		os.Symlink(os.DevNull, "masked"),
		syscall.Mkfifo("fifo", 0o600),
	)
	if err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		path, text string
		err        error
	}{
		{"full", "1234", nil},
		{"masked", "", nil},
		{"over", "", ErrTooLarge},
		{"/proc/self/status", "", ErrTooLarge}, // its size appears to be 0
		{"fifo", "", ErrNotRegular},
		{"/dev/zero", "", ErrNotRegular},
		{".", "", ErrNotRegular},
		{"missing", "", fs.ErrNotExist},
	} {
		got, err := ReadFile(tt.path, limit)
		if string(got) != tt.text || !errors.Is(err, tt.err) {
			t.Errorf("ReadFile(%q) = %q, %v; want %q, %v", tt.path, got, err, tt.text, tt.err)
		}
	}
}

// Both Decode and Token read values until the input ends or one value exceeds the limit.
func TestJSONDecoderLimitsEachValue(t *testing.T) {
	const limit = 4 << 10
	longest := `"` + strings.Repeat("x", limit-10) + `"`
	for _, tt := range []struct {
		name, text string
		want       error
	}{
		{"several long strings", longest + "\n" + longest + "\n", io.EOF},
		{"a longer string", `"` + strings.Repeat("x", limit) + `"`, ErrTooLarge},
		{"a number", strings.Repeat("1", 2*limit), ErrTooLarge},
		{"whitespace", strings.Repeat(" ", 2*limit), ErrTooLarge},
	} {
		values := newJSONDecoder(strings.NewReader(tt.text), limit)
		var valueErr error
		for valueErr == nil {
			valueErr = values.Decode(new(any))
		}
		if !errors.Is(valueErr, tt.want) {
			t.Errorf("%s: Decode returned %v, want %v", tt.name, valueErr, tt.want)
		}

		tokens := newJSONDecoder(strings.NewReader(tt.text), limit)
		var tokenErr error
		for tokenErr == nil {
			_, tokenErr = tokens.Token()
		}
		if !errors.Is(tokenErr, tt.want) {
			t.Errorf("%s: Token returned %v, want %v", tt.name, tokenErr, tt.want)
		}
	}
}
