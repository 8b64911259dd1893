// Sends requests with Go's net/http. fetch.js describes the protocol.
package main

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
)

const lineBytesMax = 16 << 20

func main() {
	input := bufio.NewScanner(os.Stdin)
	input.Buffer(nil, lineBytesMax)
	for input.Scan() {
		if request := parse(input.Text()); request.URL.Path == "/v1/watch" {
			watch(request)
		} else {
			send(request)
		}
	}
}

func parse(line string) *http.Request {
	fields := strings.Split(line, ",")
	for at, field := range fields {
		fields[at] = string(must(base64.StdEncoding.DecodeString(field)))
	}
	query := url.Values{}
	forEachPair(fields[4], query.Add)
	target := fields[1] + url.PathEscape(fields[2]) + "?" + query.Encode()
	request := must(http.NewRequest(fields[0], target, strings.NewReader(fields[3])))
	forEachPair(fields[5], request.Header.Add)
	return request
}

func forEachPair(field string, add func(string, string)) {
	for rest := strings.Split(field, "\x00"); len(rest) > 1; rest = rest[2:] {
		add(rest[0], rest[1])
	}
}

func send(request *http.Request) {
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	body := base64.StdEncoding.EncodeToString(must(io.ReadAll(response.Body)))
	fmt.Printf("%d,%s,%s\n", response.StatusCode, response.Header.Get("ETag"), body)
}

func watch(request *http.Request) {
	defer fmt.Println("end")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		log.Print(err)
		return
	}
	defer response.Body.Close()
	for lines := bufio.NewScanner(response.Body); lines.Scan(); {
		fmt.Println(base64.StdEncoding.EncodeToString(lines.Bytes()))
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
