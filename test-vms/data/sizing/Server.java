import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;

/** A web server that keeps memory for each `/alloc?mib=N`, like `hello`. With `--exit`, it exits as soon as it listens. */
public class Server {
    private static final int BLOCKS_PER_MIB = 16;
    private static final List<byte[]> kept = new ArrayList<>();

    public static void main(String[] args) throws IOException {
        HttpServer server = HttpServer.create(new InetSocketAddress(80), 0);
        server.createContext("/healthz", exchange -> respond(exchange, "ok\n"));
        server.createContext("/alloc", Server::allocate);
        server.start();
        if (List.of(args).contains("--exit")) {
            System.exit(0);
        }
    }

    private static void allocate(HttpExchange exchange) throws IOException {
        int mib = Integer.parseInt(exchange.getRequestURI().getQuery().replace("mib=", ""));
        for (int block = 0; block < mib * BLOCKS_PER_MIB; block++) {
            kept.add(new byte[(1 << 20) / BLOCKS_PER_MIB]);
        }
        respond(exchange, kept.size() / BLOCKS_PER_MIB + " MiB kept\n");
    }

    private static void respond(HttpExchange exchange, String text) throws IOException {
        exchange.sendResponseHeaders(200, text.length());
        exchange.getResponseBody().write(text.getBytes());
        exchange.close();
    }
}
