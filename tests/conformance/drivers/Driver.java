// Sends requests with Java's HttpClient. fetch.js describes the protocol.

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.Base64;
import java.util.StringJoiner;

public class Driver {
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            var request = parse(line.split(",", -1));
            System.out.println(request.uri().getPath().equals("/v1/watch") ? watch(request) : send(request));
        }
    }

    static HttpRequest parse(String[] fields) {
        var query = new StringJoiner("&");
        var pairs = text(fields[4]).split("\0", -1);
        for (int at = 1; at < pairs.length; at += 2) {
            query.add(pairs[at - 1] + "=" + URLEncoder.encode(pairs[at], UTF_8));
        }
        // Java has an encoder only for forms.
        var name = URLEncoder.encode(text(fields[2]), UTF_8).replace("+", "%20");
        var request = HttpRequest.newBuilder(URI.create(text(fields[1]) + name + "?" + query));
        if (!fields[5].isEmpty()) {
            request.headers(text(fields[5]).split("\0"));
        }
        return request.method(text(fields[0]), BodyPublishers.ofByteArray(Base64.getDecoder().decode(fields[3]))).build();
    }

    static String send(HttpRequest request) throws Exception {
        var response = CLIENT.send(request, BodyHandlers.ofByteArray());
        var etag = response.headers().firstValue("etag").orElse("");
        return response.statusCode() + "," + etag + "," + Base64.getEncoder().encodeToString(response.body());
    }

    static String watch(HttpRequest request) throws InterruptedException {
        try (var lines = CLIENT.send(request, BodyHandlers.ofLines()).body()) {
            lines.forEach(line -> System.out.println(Base64.getEncoder().encodeToString(line.getBytes(UTF_8))));
        } catch (IOException | UncheckedIOException error) {
            System.err.println(error);
        }
        return "end";
    }

    static String text(String field) {
        return new String(Base64.getDecoder().decode(field), UTF_8);
    }
}
