// Package bearer has an HTTP client that sends the token from the variable TOKEN.
package bearer

import (
	"net/http"
	"os"
)

// Client has no timeout, since the test has one.
var Client = &http.Client{Transport: transport{}}

type transport struct{}

func (transport) RoundTrip(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	request.Header.Set("Authorization", "Bearer "+os.Getenv("TOKEN"))
	return http.DefaultTransport.RoundTrip(request)
}
