<?php
// The shop in PHP. Its server sends each path here that names no file.
require 'write.php';

$route = $_SERVER['REQUEST_METHOD'] . ' ' . rawurldecode(parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH));
$body = file_get_contents('php://input');

if ($route === 'POST /orders/batch') {
    foreach (json_decode($body, true)['orders'] ?? [] as $order) {
        write($order['id'] ?? null);
    }
} elseif ($route === 'POST /orders/update') {
    write($_REQUEST['id'] ?? null);
} elseif ($route === 'POST /refunds') {
    write(json_decode($body, true)['id'] ?? null);
} elseif ($route === 'POST /soap') {
    write(simplexml_load_string($body)->xpath('//*[local-name()="OrderId"]')[0] ?? null);
} elseif (preg_match('~^PUT /orders/([^/]+)$~', $route, $found)) {
    write($found[1]);
} else {
    http_response_code(404);
}
