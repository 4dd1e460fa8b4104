package bounded

import (
	"encoding/json"
	"io"
)

// maxJSONValue limits what a decoder buffers: the value or token that it is reading, with the whitespace before it.
const maxJSONValue = 1 << 20

// NewJSONDecoder returns a decoder that fails with ErrTooLarge if a call of Decode or Token needs more than 1 MB of
// input. It reads ahead, so it is not suitable for a connection on which the peer waits for a response.
func NewJSONDecoder(r io.Reader) *json.Decoder { return newJSONDecoder(r, maxJSONValue) }

func newJSONDecoder(r io.Reader, limit int64) *json.Decoder {
	source := &jsonSource{in: r, limit: limit}
	source.decoder = json.NewDecoder(source)
	return source.decoder
}

// A jsonSource is the input of a decoder. A json.Decoder buffers a whole value before it decodes it, so one huge string
// would exhaust memory. The source therefore limits how far the decoder reads beyond what it has consumed. The stream
// as a whole may have any length.
type jsonSource struct {
	in      io.Reader
	decoder *json.Decoder
	limit   int64

	count int64 // bytes passed to the decoder
	err   error // first error from in; returned once the bytes before it have been passed on
}

// Read fills p if it can. Decoder.Token scans whitespace from its start after each read, so short reads would take
// quadratic time.
func (s *jsonSource) Read(p []byte) (n int, err error) {
	buffered := s.count - s.decoder.InputOffset()
	remaining := s.limit - buffered
	if remaining <= 0 {
		return 0, tooLarge("a JSON value", s.limit)
	}

	p = p[:min(int64(len(p)), remaining)]
	for n < len(p) && s.err == nil {
		var more int
		more, s.err = s.in.Read(p[n:])
		n += more
	}
	s.count += int64(n)

	if n > 0 {
		return n, nil
	}
	return 0, s.err
}
