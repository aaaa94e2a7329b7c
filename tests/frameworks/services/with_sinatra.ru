# The shop in Sinatra. `POST /order` only shows an order, but `_method` can make it a DELETE.
require "json"
require "sinatra/base"

class Shop < Sinatra::Base
  enable :method_override

  def write(id)
    File.write(ENV["WRITTEN"], "order/#{Integer(id)}\n", mode: "a")
    "ok"
  end

  def json
    request.body.rewind
    JSON.parse(request.body.read)
  end

  post("/orders/batch") { json["orders"].map { |order| write(order["id"]) } }
  post("/orders/update") { write(params["id"]) }
  put("/orders/:id") { |id| write(id) }
  post("/refunds") { write(json["id"]) }
  get("/order.php") { write(params["id"]) }
  post("/order") { "open" }
  delete("/order") { write(params["id"]) }
end

run Shop
