package control

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestServerWithoutAgentHasNoRoutes(t *testing.T) {
	response := httptest.NewRecorder()
	newQuietServer(nil).Handler().ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/v1/status", nil))

	if response.Code != http.StatusNotFound {
		t.Errorf("GET /v1/status returned status %d, want %d", response.Code, http.StatusNotFound)
	}
}
