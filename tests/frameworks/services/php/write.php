<?php
function write($id): void
{
    if ($id === null) {
        http_response_code(400);
        exit;
    }
    file_put_contents(getenv('WRITTEN'), 'order/' . (int) $id . "\n", FILE_APPEND);
}
